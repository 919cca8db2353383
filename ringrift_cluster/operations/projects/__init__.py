"""Changes and describes the code versions of projects."""

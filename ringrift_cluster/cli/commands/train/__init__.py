"""The `train` command, which combines `serve`, `configs create` or `projects add`, and a live view."""

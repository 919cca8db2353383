"""Tables, text and JSON output, and value formatting."""

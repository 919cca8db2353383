"""The `ringrift-node` command-line interface. `main` is the entry point, and `app` holds the command table."""

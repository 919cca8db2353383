"""The command line `ringrift-node`. `main` is the entry point and `app` holds the table of commands."""

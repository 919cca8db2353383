"""Parameters, shared options, exit codes and shell completion."""

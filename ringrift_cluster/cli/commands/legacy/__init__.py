"""The commands that only earlier releases listed. `cli_names.HIDDEN_COMMANDS` gives their paths."""

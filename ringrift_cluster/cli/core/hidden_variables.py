"""Handles the variables of a program that runs on this machine, if the user's token cannot read their values."""

from __future__ import annotations

import os
from collections.abc import Mapping

from ringrift_cluster.cli.render.output import print_text
from statemachine.secret_values import parse_reference


def drop_hidden_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that have values. The program inherits the others from this process."""
    hidden_names = {name for name, text in variables.items() if parse_reference(text)}
    if unset_names := sorted(hidden_names - os.environ.keys()):
        names = ", ".join(unset_names)
        print_text(f"warning: only an admin token can read the values of {names}; export your own", err=True)
    return {name: text for name, text in variables.items() if name not in hidden_names}

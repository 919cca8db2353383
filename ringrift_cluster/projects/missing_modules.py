"""The advice for a job that has failed because a Python module is not installed."""

from __future__ import annotations

import re

from executors.engines.extras import advise_on_extra
from executors.engines.learner_libraries import LIBRARIES, choose_required_extra
from executors.engines.learner_parameters import find_program
from statemachine.settings.templates import Template

#: `python -m` prints the name without quotes. A missing part of this distribution has its own advice.
_MISSING_MODULE = re.compile(r"No module named '?(?!(?:statemachine|executors)\.)(\w+)")
_MODULES_OF_EXTRAS = frozenset({*LIBRARIES, "cmaes", "llvmlite", "pyspiel", "sgfmill"})


def find_missing_module(error: str) -> str:
    """Return the top-level module whose absence has ended a program, or an empty string.

    Only the error's first line counts, because the output may also report optional imports that the program survived.
    The interpreter's message is the only source of this fact. It selects advice, and decides nothing about the job.
    """
    match = _MISSING_MODULE.search(error.partition("\n")[0])
    return match[1] if match else ""


def advise_on_missing_module(error: str, template: Template | None, node: str = "") -> str:
    """Return a clause with the remedy, or an empty string for another error or a program that is not ours to install.

    `node` is empty if the program has run on this machine, as a trial or a rerun.
    """
    module = find_missing_module(error)
    if not module or template is None:
        return ""
    if find_program(template.argv):
        if module not in _MODULES_OF_EXTRAS:  # The user's own game imports it.
            return f"install the package that provides {module} on every node"
        extra = choose_required_extra(template.argv)
        return advise_on_extra(extra, node, is_remote=True) if node else advise_on_extra(extra)
    if not template.project and not template.tree:
        return ""
    remedy = f"list the package that provides {module} in the `packages` file of [build] in ringrift.toml"
    if not node:
        return remedy
    if template.project:
        return f"{remedy}, and run `ringrift-node projects update`"
    return f"{remedy}, and run `ringrift-node projects add` without --in-place, or install it on {node} yourself"

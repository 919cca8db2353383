"""Checks a user's Python game as the nodes will unpack it."""

from __future__ import annotations

import re
from pathlib import Path

from executors.game_rules import python_game_check
from executors.game_rules.python_game_check import FULL, SUMMARY, GameReport
from executors.storage import packed_tree
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.extensions.learner.report_processes import run_report_process
from ringrift_cluster.projects import code_versions
from ringrift_cluster.projects.game_modules import is_package
from ringrift_cluster.projects.manifest import BadProject


def unpack_game_module(archive: Path, tree: Path) -> Path:
    """Unpack a code version into the new directory `tree`, and return that directory. Raises BadProject."""
    try:
        packed_tree.unpack_source_tree(archive, tree)
    except (TreeArchiveError, OSError) as error:
        raise BadProject(str(error)) from error
    return tree


def check_game(module: Path, tree: Path, rules: str) -> GameReport:
    """Check the game in `tree`, which is the unpacked copy of `module`. Raises BadProject."""
    report = _run_check_process(FULL, tree, rules, hash_seed=1)
    error = report.error
    if not error:
        # Jobs load the canonical game string, each in its own process.
        second_report = summarize_game(tree, report.interface["game string"])
        error = second_report.error
        if not error and (second_report.fingerprint, second_report.interface) != (report.fingerprint, report.interface):
            error = (
                "the same actions give different positions in two processes; the rules must not depend on random "
                "numbers, the time, or the order of a set of strings, even when the module is imported"
            )
    if error:
        raise BadProject(f"cannot use {module}: {error}{_explain_missing_file(error, module, tree)}")
    return report


def summarize_game(tree: Path, rules: str) -> GameReport:
    """Return the interface and the fingerprint of the game in an unpacked code version."""
    return _run_check_process(SUMMARY, tree, rules, hash_seed=2)


def _run_check_process(mode: str, tree: Path, rules: str, hash_seed: int) -> GameReport:
    arguments = [python_game_check.__name__, mode, str(tree), rules]
    return run_report_process(arguments, GameReport, tree, {"PYTHONHASHSEED": str(hash_seed)})


def _explain_missing_file(error: str, module: Path, tree: Path) -> str:
    """Return advice for an error about a module or a data file that the nodes would not have, or an empty string."""
    if module.name == "__init__.py" and re.search("ModuleNotFoundError|ImportError", error):
        return f"; only this file is uploaded, so specify the package's directory {module.parent} instead"
    if "relative import" in error:
        return "; specify a directory that contains an __init__.py"
    match = re.search(r"(ModuleNotFoundError|FileNotFoundError): (.*)", error)
    if match is None:
        return ""
    directory = module if module.is_dir() else module.parent
    copy = tree / module.resolve().name if is_package(module) else tree
    if hint := code_versions.build_excluded_file_hint(match[2], directory, copy).strip():
        return f"; {hint}" if module.is_dir() else "; only this file is uploaded, so specify its directory instead"
    if match[1] == "ModuleNotFoundError":
        return "; install that package on this machine and on every node, or add it to the game's directory"
    return "; open data files relative to `__file__`, because jobs run in another directory"

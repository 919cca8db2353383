"""The releases whose behaviour is recorded, and the scripts that work with each of them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Release:
    commit: str
    scripts: tuple[str, ...]


#: The commands of the manual of 0.5.0. Later manuals have most of them too.
SINCE_0_5 = ("settings", "projects", "starter", "learner", "jobs", "models", "experiments", "engine-tests", "cluster")
SINCE_0_6 = ("commands-0.6", "programs-0.6")
SINCE_0_7 = ("commands-0.7", "programs-0.7")
#: From 0.7.0, gating tests start at varying steps of `models`, so two recordings of that script differ.
REPEATABLE_SINCE_0_5 = tuple(script for script in SINCE_0_5 if script != "models")

RELEASES = {
    # 0.6.0 has no recording of the last three scripts, because it does not run them correctly.
    "0.5.0": Release("8e63233", (*SINCE_0_5, "commands-0.5", "programs-0.5", "shutdown-0.5")),
    "0.6.0": Release("eaeebef", (*SINCE_0_5, *SINCE_0_6)),
    # 0.7.0 has no recording of programs-0.5, because some of those programs need `stdio = "files"`.
    "0.7.0": Release("81eda71", (*REPEATABLE_SINCE_0_5, "commands-0.5", "shutdown-0.5", *SINCE_0_6, *SINCE_0_7)),
}

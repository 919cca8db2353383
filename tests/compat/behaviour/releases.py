"""The releases whose behaviour is recorded, and the scripts that work with each of them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Release:
    commit: str
    scripts: tuple[str, ...]


#: The commands of the manual of 0.5.0. The manual of 0.6.0 has most of them too.
SINCE_0_5 = ("settings", "projects", "starter", "learner", "jobs", "models", "experiments", "engine-tests", "cluster")
SINCE_0_6 = ("commands-0.6", "programs-0.6")

RELEASES = {
    # 0.6.0 has no recording of the last three scripts, because it does not run them correctly.
    "0.5.0": Release("8e63233", (*SINCE_0_5, "commands-0.5", "programs-0.5", "shutdown-0.5")),
    "0.6.0": Release("eaeebef", (*SINCE_0_5, *SINCE_0_6)),
}

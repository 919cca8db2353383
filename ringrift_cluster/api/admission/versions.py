"""Versions of projects as people name them, and what no change of their list may do."""

from __future__ import annotations

from executors.engines.version_players import version_of
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.schema.plans import PlanStatus
from statemachine.settings.projects import DIRTY, ProjectVersion, ProjectVersions
from statemachine.state import State
from statemachine.work.project_versions import PROJECT, in_use

NEWEST, PREVIOUS = "newest", "previous"


def find(state: State, word: str, project: str = "") -> tuple[str, ProjectVersion]:
    """The version that somebody means, with its project. Raises Problem with those that it may be."""
    known = state.projects()
    if project and project not in known:
        raise Problem(Code.NOT_FOUND, f"no project is called {project!r}; known are {', '.join(known) or 'none'}")
    asked = {name: versions for name, versions in known.items() if project in ("", name)}
    digits = word.strip().lower()
    if digits in (NEWEST, PREVIOUS):
        found = [(name, one) for name, versions in asked.items() if (one := _beside(versions, digits)) is not None]
    else:
        found = [(name, one) for name, versions in asked.items() for one in _called(versions, digits)]
    if not found and digits == PREVIOUS:
        raise Problem(Code.NOT_FOUND, "no listed version was used before this one; choose one by its commit")
    if not found:
        names = [one.title for versions in asked.values() for one in reversed(versions.versions)][:5]
        raise Problem(Code.NOT_FOUND, f"no version is called {word!r}; the latest are {', '.join(names) or 'none'}")
    if len(found) > 1:
        names = [f"{one.title} of {name}" for name, one in found[:5]]
        raise Problem(
            Code.INVALID, f"{word!r} may be {' or '.join(names)}; give more digits of the first, or a project"
        )
    return found[0]


def _beside(versions: ProjectVersions, word: str) -> ProjectVersion | None:
    """The newest version, or the one that was used before."""
    return versions.versions[-1] if word == NEWEST else versions.find(versions.before)


def _called(versions: ProjectVersions, digits: str) -> list[ProjectVersion]:
    """Those whose digest or commit begins so. A commit means its own files, unless only changed ones were packed."""
    commit, dirty = digits.removesuffix(DIRTY), digits.endswith(DIRTY)
    of_commit = [one for one in versions.versions if commit and one.commit.lower().startswith(commit)]
    clean = [] if dirty else [one for one in of_commit if one.clean]
    changed = [one for one in of_commit if not one.clean]
    by_digest = [one for one in versions.versions if digits and one.digest.startswith(digits)]
    return list(dict.fromkeys([*by_digest, *(clean or changed)]))


def needed(state: State) -> set[str]:
    """The versions that stay in the lists: those in use, and those that play in tournaments and tests."""
    plans = (plan.spec.players for plan in state.plans.values() if plan.status is PlanStatus.RUNNING)
    playing = tuple(filter(None, (version_of(player) for players in plans for player in players)))
    listed = (one.digest for project in state.projects().values() for one in project.versions)
    return in_use(state) | {digest for digest in listed if digest.startswith(playing)}


def problem_with(state: State, name: str, new: ProjectVersions) -> str:
    """Why the list of a project's versions cannot become this one; empty when it can."""
    file = state.artifacts.get(new.selected)
    if file is None or file.kind != PROJECT:
        return (
            f"no packed version {new.selected[:12]} was uploaded; `ringrift-node workload update` packs and uploads one"
        )
    old = state.project(name)
    gone = {one.digest for one in old.versions} - {one.digest for one in new.versions} if old is not None else set()
    if still := sorted(gone & needed(state)):
        why = "a job runs it, it plays a match, or somebody keeps a model that it made"
        return f"version {still[0][:12]} stays in the list while {why}"
    return ""

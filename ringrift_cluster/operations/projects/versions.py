"""Resolves the names that users give to code versions, and validates changes to a project's list of versions."""

from __future__ import annotations

from executors.engines.version_players import extract_code_version_prefix
from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts.needs import list_players_in_use
from statemachine.errors import Code
from statemachine.settings.projects import DIRTY, MAX_VERSIONS, ProjectVersion, ProjectVersions
from statemachine.state import State
from statemachine.work.project_versions import PROJECT, versions_in_use

NEWEST, PREVIOUS = "newest", "previous"


def resolve_code_version(state: State, word: str, project: str = "") -> tuple[str, ProjectVersion]:
    """Resolve `word` to a project name and a code version. Raises Problem unless exactly one version matches."""
    projects = state.projects()
    if project and project not in projects:
        raise Problem(Code.NOT_FOUND, f"unknown project {project!r}; known projects: {', '.join(projects) or 'none'}")
    searched_projects = {name: versions for name, versions in projects.items() if project in ("", name)}
    digits = word.strip().lower()
    if digits in (NEWEST, PREVIOUS):
        matches = [
            (name, version)
            for name, versions in searched_projects.items()
            if (version := _find_newest_or_previous_version(versions, digits)) is not None
        ]
    else:
        matches = [
            (name, version)
            for name, versions in searched_projects.items()
            for version in _find_versions_by_prefix(versions, digits)
        ]
    if not matches and digits == PREVIOUS:
        raise Problem(Code.NOT_FOUND, "the version list has no previous version; select a version by its commit")
    if not matches:
        names = [version.title for versions in searched_projects.values() for version in reversed(versions.versions)][
            :5
        ]
        raise Problem(Code.NOT_FOUND, f"unknown version {word!r}; latest versions: {', '.join(names) or 'none'}")
    if len(matches) > 1:
        names = [f"{version.title} of {name}" for name, version in matches[:5]]
        raise Problem(
            Code.INVALID,
            f"ambiguous version {word!r}: it matches {' and '.join(names)}; "
            "specify more digits of the digest, or a project",
        )
    return matches[0]


def _find_newest_or_previous_version(versions: ProjectVersions, word: str) -> ProjectVersion | None:
    """Return the newest version if `word` is `newest`, and the previously selected version otherwise."""
    return versions.versions[-1] if word == NEWEST else versions.find(versions.before)


def _find_versions_by_prefix(versions: ProjectVersions, digits: str) -> list[ProjectVersion]:
    """Return the versions whose digest or commit starts with `digits`.

    A commit refers to its clean version, unless only versions with uncommitted changes were uploaded.
    """
    commit, dirty = digits.removesuffix(DIRTY), digits.endswith(DIRTY)
    by_commit = [version for version in versions.versions if commit and version.commit.lower().startswith(commit)]
    clean = [] if dirty else [version for version in by_commit if version.clean]
    modified = [version for version in by_commit if not version.clean]
    by_digest = [version for version in versions.versions if digits and version.digest.startswith(digits)]
    return list(dict.fromkeys([*by_digest, *(clean or modified)]))


def find_versions_to_keep(state: State) -> set[str]:
    """Return the digests of the versions that must stay listed: in use, or playing in a test or a search."""
    prefixes = map(extract_code_version_prefix, list_players_in_use(state))
    playing_prefixes = tuple(filter(None, prefixes))
    digests = (version.digest for project in state.projects().values() for version in project.versions)
    return versions_in_use(state) | {digest for digest in digests if digest.startswith(playing_prefixes)}


def explain_invalid_version_list_change(state: State, name: str, new: ProjectVersions) -> str:
    """Return why the project's version list cannot be changed to `new`, or an empty string if it can."""
    file = state.artifacts.get(new.selected)
    if file is None or file.kind != PROJECT:
        return f"version {new.selected[:12]} has not been uploaded; run `ringrift-node projects update` to upload one"
    if len(new.versions) > MAX_VERSIONS:
        return (
            f"cannot list {len(new.versions)} versions, because the limit is {MAX_VERSIONS}; a version stays listed "
            "while a pinned model, a test, a branch or an unfinished work item uses it, so release one, for example "
            "with `ringrift-node models unpin`"
        )
    old = state.project(name)
    removed = (
        {version.digest for version in old.versions} - {version.digest for version in new.versions}
        if old is not None
        else set()
    )
    if still_needed := sorted(removed & find_versions_to_keep(state)):
        reason = "an unfinished work item runs it, it is playing a match, or it trained a pinned model"
        return f"cannot remove version {still_needed[0][:12]} from the list while {reason}"
    return ""

"""Packs a Git commit of a project as a code version, without touching the working directory."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from executors.packages.lock_file import PackageLock
from ringrift_cluster.projects import code_versions, manifest
from ringrift_cluster.projects.checkout_files import run_git
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.manifest import BadProject, Project

_SUBMODULE_MODE = "160000"


def pack_commit(
    project: Project, commit: str, place: Path, previous_lock: PackageLock | None = None
) -> PackedCodeVersion:
    """Pack a commit into an archive in the empty directory `place`. Raises BadProject.

    The version is built with the commit's own [build]. A commit without `ringrift.toml` uses that of `project`,
    without its `packages` if the commit lacks that file too.
    """
    repository = Path(run_git(project.checkout, "rev-parse", "--show-toplevel"))
    _export_commit(repository, commit, place / "repository")
    directory = place / "repository" / run_git(project.checkout, "rev-parse", "--show-prefix")
    if not directory.is_dir() or all(path.name == ".git" for path in directory.iterdir()):
        raise BadProject(f"commit {commit[:10]} has no files in {project.checkout}; commit the project first")
    build = project.build
    if (directory / manifest.FILE).is_file():
        build = manifest.read_build_commands(directory)
    elif not (directory / build.packages).exists():
        # The packages are usually those of a referee that was added after this commit.
        build = replace(build, packages="")
    exported_project = replace(project, checkout=directory, build=build)
    return code_versions.pack_project(exported_project, place, project.checkout, previous_lock)


def _export_commit(repository: Path, commit: str, target: Path) -> None:
    """Check out a commit and its submodules in `target`, using only local repositories. Raises BadProject."""
    run_git(repository, "clone", "--quiet", "--shared", "--no-checkout", ".", str(target))
    # The clone of a shallow repository has only the branches, but the commit may be on none of them.
    run_git(target, "fetch", "--quiet", "--update-shallow", "origin", commit, may_fail=True)
    run_git(target, "checkout", "--quiet", "--detach", commit)
    for entry in run_git(target, "ls-files", "-z", "--stage").split("\0"):
        if entry.startswith(_SUBMODULE_MODE):
            details, _, path = entry.partition("\t")
            if not (repository / path / ".git").exists():
                raise BadProject(f"commit {commit[:10]} needs the submodule {path}; run `git submodule update --init`")
            _export_commit(repository / path, details.split()[1], target / path)

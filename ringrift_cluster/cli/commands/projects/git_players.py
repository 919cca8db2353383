"""Uploads the commits that players such as `git:my-patch` refer to, before a test or tournament starts."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Sequence
from pathlib import Path

from executors.engines import version_players
from executors.engines.version_players import GIT
from executors.jobs.templates import used_parameter_names
from executors.packages.lock_file import PackageLock
from ringrift_cluster.cli.commands.projects.add import register_project
from ringrift_cluster.cli.commands.projects.versions import download_selected_lock, upload_code_version
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client
from ringrift_cluster.projects import checkout_files, git_revisions, manifest, setting_changes
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.manifest import Project, ProjectNotFound
from ringrift_cluster.protocol.projects import NewVersion

_GIT_PLAYER = re.compile(rf"\s*(?P<model>(?:[^@,:]+@)?){GIT}(?P<reference>[^,]*)(?P<options>.*)", re.DOTALL)


def upload_git_players(call: CliContext, config: str, players: Sequence[str]) -> list[str]:
    """Return the players with each `git:REF` of the current directory's repository replaced by its code version.

    `git:REF` is the whole player, or follows a model as in `g12@git:REF`.

    A project that consists of an evaluation stage is registered first if the cluster does not have the config. Names
    that cannot be resolved here are left to the cluster, which knows the commits that were uploaded earlier.
    """
    if not any(map(_GIT_PLAYER.fullmatch, players)):
        return [*players]
    try:
        project = manifest.load_project(manifest.find_enclosing_project(Path.cwd()), "")
    except ProjectNotFound:
        return [*players]
    settings = _fetch_stored_cluster_settings(call.client)
    if f"config/{config}" not in settings and project.evaluation_only and config in project.configs:
        if call.as_json:
            raise fail(f"{config} is not registered; run `ringrift-node projects add .` first.", EXIT_USAGE)
        register_project(call, project.checkout)
        settings = _fetch_stored_cluster_settings(call.client)
    if not (name := _find_project_supporting_git_players(settings, config)):
        return [*players]
    resolved, packed_commits = [], dict[str, PackedCodeVersion]()
    # With the same packages on both sides, a test measures only the change of the code.
    lock = download_selected_lock(call.client, settings, name)
    with tempfile.TemporaryDirectory(prefix="ringrift-version-") as temp_dir:
        for player in players:
            parts = _GIT_PLAYER.fullmatch(player)
            commit = checkout_files.resolve_commit(project.checkout, parts["reference"].strip()) if parts else ""
            if parts is None or not commit:
                resolved.append(player)
                continue
            if commit not in packed_commits:
                print_text(f"{GIT}{parts['reference']} is commit {commit[:10]}", err=True)
                packed_commits[commit] = _pack_git_commit_into_archive(project, commit, Path(temp_dir, commit), lock)
            digest = packed_commits[commit].version.digest
            version_name = version_players.format_code_version_player_name(digest)
            resolved.append(f"{parts['model']}{version_name}{parts['options']}")
        _register_missing_code_versions(call.client, name, [*packed_commits.values()])
    return resolved


def _fetch_stored_cluster_settings(client: Client) -> setting_changes.Settings:
    return {row.name: row for row in client.settings().settings if row.version}


def _find_project_supporting_git_players(settings: setting_changes.Settings, config: str) -> str:
    """Return the project of a config whose evaluation command plays code versions, or an empty string."""
    config_value = setting_changes.find_config(settings, config)
    template = setting_changes.find_template(settings, config_value.gate.stage.template) if config_value else None
    return template.project if template and {"tree_a", "tree_b"} <= used_parameter_names(template) else ""


def _pack_git_commit_into_archive(
    project: Project, commit: str, place: Path, lock: PackageLock | None
) -> PackedCodeVersion:
    place.mkdir()
    packed = git_revisions.pack_commit(project, commit, place, lock)
    for note in packed.notes:
        print_text(note, err=True)
    return packed


def _register_missing_code_versions(client: Client, project: str, wanted: Sequence[PackedCodeVersion]) -> None:
    """Add the versions that the project lacks, without selecting them. Testing listed versions needs no admin scope."""
    for _ in wanted:
        # Read the list each time, because adding a version can drop the oldest, which may be another player.
        versions = setting_changes.read_distributed_projects(_fetch_stored_cluster_settings(client))[project].versions
        missing = [packed for packed in wanted if not any(map(packed.version.has_same_build, versions))]
        if not missing:
            return
        upload_code_version(client, missing[0])
        client.add_version(NewVersion(project=project, version=missing[0].version, select=False))

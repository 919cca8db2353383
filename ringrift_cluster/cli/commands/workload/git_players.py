"""Uploads the commits that players such as `git:my-patch` refer to, before a test or tournament starts."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

import msgspec

from executors.engines import version_players
from executors.engines.version_players import GIT
from executors.jobs.templates import used_parameter_names
from ringrift_cluster.cli.commands.workload.adopt import adopt
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliContext, fail
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client
from ringrift_cluster.projects import checkout_files, git_revisions, manifest, setting_changes
from ringrift_cluster.projects.manifest import BadProject, Project, ProjectNotFound
from ringrift_cluster.protocol.projects import NewVersion
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.work.project_versions import PROJECT


def upload_git_players(call: CliContext, config: str, players: Sequence[str]) -> list[str]:
    """Return the players with each `git:REF` of the current directory's repository replaced by its code version.

    A project that consists of an evaluation stage is registered first if the cluster does not have the config. Names
    that cannot be resolved here are left to the cluster, which knows the commits that were uploaded earlier.
    """
    if not any(player.startswith(GIT) for player in players):
        return [*players]
    try:
        project = manifest.load_project(manifest.enclosing_project(Path.cwd()), "")
    except ProjectNotFound:
        return [*players]
    except BadProject as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    settings = _read_settings(call.client)
    if f"config/{config}" not in settings and project.evaluation_only and config in project.configs:
        if call.as_json:
            raise fail(f"{config} is not registered; run `ringrift-node workload adopt .` first.", EXIT_USAGE)
        adopt(call, project.checkout)
        settings = _read_settings(call.client)
    name = _project_with_version_players(settings, config)
    resolved = []
    for player in players:
        reference, comma, options = player.removeprefix(GIT).partition(",")
        is_local = name and player.startswith(GIT)
        if is_local and (commit := checkout_files.resolve_commit(project.checkout, reference.strip())):
            digest = _upload_commit(call.client, project, name, commit, settings)
            print_text(f"{GIT}{reference} is commit {commit[:10]}", err=True)
            resolved.append(f"{version_players.build_player_name(digest)}{comma}{options}")
        else:
            resolved.append(player)
    return resolved


def _read_settings(client: Client) -> setting_changes.Settings:
    return {row.name: row for row in client.settings().settings if row.version}


def _project_with_version_players(settings: setting_changes.Settings, config: str) -> str:
    """Return the project of a config whose evaluation command plays code versions, or an empty string."""
    if (config_row := settings.get(f"config/{config}")) is None:
        return ""
    stage = msgspec.json.decode(config_row.value, type=GameConfig).gate.stage
    if (template_row := settings.get(f"template/{stage.template}")) is None:
        return ""
    template = msgspec.json.decode(template_row.value, type=Template)
    return template.project if {"tree_a", "tree_b"} <= used_parameter_names(template) else ""


def _upload_commit(client: Client, project: Project, name: str, commit: str, settings: setting_changes.Settings) -> str:
    """Add a commit to the versions of the project `name` without selecting it, and return its digest."""
    with tempfile.TemporaryDirectory(prefix="ringrift-version-") as temp_dir:
        try:
            packed = git_revisions.pack_commit(project, commit, Path(temp_dir))
        except BadProject as error:
            raise fail(f"{error}.", EXIT_USAGE) from error
        for note in packed.notes:
            print_text(note, err=True)
        # Only an administrator can add code, but anyone may test a version that the cluster already has.
        listed = setting_changes.distributed_projects(settings)[name].find(packed.version.digest)
        if listed is None or listed.build != packed.version.build:
            client.upload(packed.file, kind=PROJECT)
            client.add_version(NewVersion(project=name, version=packed.version, select=False))
    return packed.version.digest

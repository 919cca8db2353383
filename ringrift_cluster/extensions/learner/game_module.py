"""Adds a user's Python game to the cluster as a project, for `configs create --module`."""

from __future__ import annotations

import itertools
import shlex
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from executors.game_rules.trial_reports import TrialReport
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.render.output import print_warnings
from ringrift_cluster.client import Client, ClientError, Conflict, Invalid, NotFound, Refused, Unauthorized
from ringrift_cluster.extensions.learner import game_module_check, game_module_settings, game_trials
from ringrift_cluster.projects import game_modules, setting_changes
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.project_paths import normalize_project_path
from ringrift_cluster.projects.setting_changes import Settings
from ringrift_cluster.protocol.configs import ConfigChanged
from ringrift_cluster.protocol.projects import NewVersion
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersions
from statemachine.work.project_versions import PROJECT

#: Leaves room for a number and the name of a stage in the names of the project's templates.
MAX_PROJECT_STEM = settings_codec.MAX_KEY - len("-99-evaluation")


class CheckedGameModule(msgspec.Struct, frozen=True):
    """A user's game that has been packed and has passed its check."""

    path: Path
    packed: PackedCodeVersion
    properties: OpenSpielGameProperties
    moves_per_second: int
    trial: TrialReport


class GameModuleSummary(msgspec.Struct, frozen=True):
    """Where the cluster keeps a user's game, and how fast its rules are on this machine."""

    project: str
    #: The digest of the code version.
    version: str
    moves_per_second: int
    #: Notes about files that were or were not packed.
    notes: tuple[str, ...]


def summarize_module(game: CheckedGameModule, project: str) -> GameModuleSummary:
    return GameModuleSummary(project, game.packed.version.digest, game.moves_per_second, game.packed.notes)


def format_module_summary(summary: GameModuleSummary) -> Iterator[str]:
    speed = f"{summary.moves_per_second:,} moves per second"
    yield f"code: project {summary.project}, version {summary.version[:12]}; {speed}"
    yield from summary.notes


@contextmanager
def pack_and_check_module(module: Path, rules: str) -> Iterator[CheckedGameModule]:
    """Yield the checked game, whose archive exists until the block ends. Exit with a usage error if the check fails."""
    module = module.expanduser()
    with tempfile.TemporaryDirectory(prefix="ringrift-game-") as temp_dir:
        try:
            packed = game_modules.pack_game_module(module, Path(temp_dir))
            tree = game_module_check.unpack_game_module(packed.file, Path(temp_dir, "tree"))
            report = game_module_check.check_game(module, tree, rules)
            trial = game_trials.try_game_module(module, tree, report.interface["game string"])
        except BadProject as error:
            raise fail(f"{error}.", EXIT_USAGE) from None
        assert report.properties is not None  # A full check that succeeds reports them.
        path = normalize_project_path(module)
        yield CheckedGameModule(path, packed, report.properties, report.moves_per_second, trial)


def fetch_stored_settings(client: Client) -> Settings:
    return {row.name: row for row in client.settings().settings if row.version}


def choose_game_project(client: Client, config: str, game: CheckedGameModule) -> str:
    """Return the project of a config's game. A new config never gets a project whose code another config runs."""
    settings = fetch_stored_settings(client)
    game_projects = setting_changes.read_game_projects(settings)
    for name, versions in game_projects.items():
        if config not in setting_changes.list_project_game_configs(settings, name):
            continue
        if versions.selected != game.packed.version.digest:
            raise fail(
                f"the config {config} already exists with another version of the game; choose another name, or "
                f"upload this version with `ringrift-node projects update {shlex.quote(str(game.path))} "
                f"--project {name}`.",
                EXIT_REFUSED,
            )
        return name

    def is_available(name: str) -> bool:
        if name in game_projects:  # `configs delete` leaves the project behind.
            return not setting_changes.list_project_game_configs(settings, name)
        templates = (f"template/{template}" for template in game_module_settings.build_game_module_templates(name))
        return settings.keys().isdisjoint((f"project/{name}", *templates))

    stem = config[:MAX_PROJECT_STEM]
    return next(filter(is_available, itertools.chain([stem], (f"{stem}-{number}" for number in itertools.count(2)))))


def create_config_with_project(
    client: Client,
    name: str,
    config: GameConfig,
    values: dict[str, str],
    project: str,
    game: CheckedGameModule,
    by: str,
) -> ConfigChanged:
    """Upload a game, and create its templates and its config. If that is refused, a new project is removed again."""
    is_new = f"project/{project}" not in fetch_stored_settings(client)
    upload_game_version(client, project, game.path, game.packed)
    try:
        record_module_path(client, project, game.path)
        for key, template in game_module_settings.build_game_module_templates(project).items():
            client.change_setting(f"template/{key}", msgspec.Raw(settings_codec.encode(template).encode()), by=by)
        return client.config_create(name, values, setting=msgspec.json.decode(settings_codec.encode(config)), by=by)
    except Conflict, Invalid, NotFound, Refused:
        if is_new:
            with suppress(ClientError):  # The first error is the one to report.
                _delete_unused_project(client, project)
        raise


def upload_game_version(client: Client, project: str, path: Path, packed: PackedCodeVersion) -> None:
    try:
        client.upload(packed.file, kind=PROJECT)
        request = NewVersion(project=project, version=packed.version, checkout=str(path))
        print_warnings(*client.add_version(request).warnings)
    except Unauthorized as error:
        # The upload itself requires only the scope `node`, which would be the wrong advice.
        raise fail(
            f"adding the code of a game requires a token with the admin scope ({error}).", EXIT_REFUSED
        ) from None


def record_module_path(client: Client, project: str, path: Path) -> None:
    """Store the path at which `projects update` and `jobs rerun` look for a project's game."""
    setting = client.setting(f"project/{project}")
    versions = decode_response(setting.value, ProjectVersions)
    if versions.checkout != str(path):
        value = settings_codec.encode(replace(versions, checkout=str(path)))
        client.change_setting(setting.name, msgspec.Raw(value.encode()), expected_version=setting.version)


def _delete_unused_project(client: Client, project: str) -> None:
    plan = client.delete_project(project, dry_run=True)
    if not plan.obstacles:
        client.delete_project(project, confirmation=plan.confirmation)

"""`projects update` for a user's Python game: checks the new module against the configs that train it."""

from __future__ import annotations

import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from executors.game_rules.python_game_check import GameReport
from ringrift_cluster.cli.commands.conditions import describe_running_tests
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.extensions.learner import game_module, game_module_check, game_trials
from ringrift_cluster.extensions.learner.openspiel_settings import OPENSPIEL
from ringrift_cluster.projects import game_modules, manifest, setting_changes
from ringrift_cluster.projects.code_versions import ProjectUpdateResult
from ringrift_cluster.projects.game_modules import is_python_file_name
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.project_paths import is_same_directory, normalize_project_path
from ringrift_cluster.projects.setting_changes import Settings
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings.game_configs import GameConfig
from statemachine.work.project_versions import PROJECT


class GameProject(NamedTuple):
    name: str
    #: The local file or directory with the game.
    module: Path


def update_if_game_project(
    client: Client, settings: Settings, path: Path | None, name: str, *, trial: bool | None
) -> ProjectUpdateResult | None:
    """Update the game that the arguments of `projects update` refer to, if any. Raises BadProject."""
    game = find_game_project(settings, path, name)
    if game is None:
        return None
    if trial is False:
        raise BadProject("a game module is always checked before it is uploaded; omit --no-try")
    return _update_game_project(client, settings, game)


def find_game_project(settings: Settings, given_path: Path | None, project: str) -> GameProject | None:
    """Return the game that the arguments of `projects update` refer to, or None for another kind of project.

    Raises BadProject.
    """
    path = normalize_project_path(given_path or Path())
    modules = {name: Path(entry.checkout) for name, entry in setting_changes.read_game_projects(settings).items()}
    if project:
        if project not in modules:
            return None
        module = modules[project]
        if given_path is not None:
            return GameProject(project, path)
        if _is_at_module(path, module):
            return GameProject(project, module)
        return GameProject(project, path / module.name if is_python_file_name(module) else path)
    projects = setting_changes.read_distributed_projects(settings)
    names = [name for name, entry in projects.items() if is_same_directory(entry.checkout, path)]
    if names and modules.keys().isdisjoint(names):
        return None
    if not names and path.exists() and not _is_in_other_project(settings, path):
        names = [name for name, module in modules.items() if _is_at_module(path, module)]
    if len(names) > 1:
        raise BadProject(f"the projects {', '.join(names)} were added from {path}; select one with --project")
    if not names and is_python_file_name(path) and not path.is_dir():
        registered = ", ".join(f"{name} from {module}" for name, module in modules.items()) or "none"
        raise BadProject(
            f"no game was added from {path} (games: {registered}); select one with --project, "
            "or add it with `ringrift-node configs create NAME --openspiel GAME --module FILE`"
        )
    return GameProject(names[0], modules[names[0]]) if names else None


def _is_at_module(path: Path, module: Path) -> bool:
    """Return whether a path is inside a game's directory, or is the directory of a game's only file."""
    if module.is_dir():
        return any(is_same_directory(str(module), candidate) for candidate in (path, *path.parents))
    return module.is_file() and is_same_directory(str(module.parent), path)


def _is_in_other_project(settings: Settings, path: Path) -> bool:
    directory = manifest.find_enclosing_project(path)
    projects = setting_changes.read_distributed_projects(settings)
    others = projects.keys() - setting_changes.read_game_projects(settings).keys()
    is_registered = any(is_same_directory(projects[name].checkout, directory) for name in others)
    return is_registered or (directory / manifest.FILE).is_file()


def _update_game_project(client: Client, settings: Settings, game: GameProject) -> ProjectUpdateResult:
    """Check and upload a game. Raises BadProject."""
    versions = setting_changes.read_distributed_projects(settings)[game.name]
    configs = setting_changes.list_project_game_configs(settings, game.name)
    if not configs:
        raise BadProject(
            f"no config trains the game of project {game.name}; "
            f"run `ringrift-node configs create NAME --openspiel GAME --module {shlex.quote(str(game.module))}`"
        )
    with tempfile.TemporaryDirectory(prefix="ringrift-game-") as temp_dir:
        packed = game_modules.pack_game_module(game.module, Path(temp_dir))
        notes = [f"new jobs of {game.name} run version {packed.version.title}", *packed.notes]
        if packed.version.digest == versions.selected:
            # After a restore, the cluster may list replicas that no longer exist.
            client.upload(packed.file, kind=PROJECT)
            return ProjectUpdateResult(game.name, packed.version, new=False, notes=notes)
        tree = game_module_check.unpack_game_module(packed.file, Path(temp_dir, "tree"))
        reports = {
            rules: game_module_check.check_game(game.module, tree, rules)
            for rules in _list_game_strings(settings, configs)
        }
        notes += dict.fromkeys(_compare_with_version(client, versions.selected, reports, game, Path(temp_dir)))
        for rules in reports:
            trial = game_trials.try_game_module(game.module, tree, rules)
            notes += (f"warning: {text}" for text in game_trials.iter_trial_warnings(trial, is_own_game=True))
        game_module.upload_game_version(client, game.name, game.module, packed)
    # A file has become a directory, or the reverse.
    if game.module.is_dir() == is_python_file_name(Path(versions.checkout)):
        game_module.record_module_path(client, game.name, game.module)
    return ProjectUpdateResult(
        game.name, packed.version, new=True, notes=notes + describe_running_tests(client, configs)
    )


def _list_game_strings(settings: Settings, configs: list[str]) -> list[str]:
    """Return the games that the configs play. Copies of a config can have other parameters."""
    values = (decode_response(settings[f"config/{name}"].value, GameConfig) for name in configs)
    return sorted({rules for config in values if (rules := config.selfplay.stage.params.get(OPENSPIEL))})


def _compare_with_version(
    client: Client, digest: str, reports: dict[str, GameReport], game: GameProject, place: Path
) -> Iterator[str]:
    """Yield notes on how the game has changed. Raises BadProject if the existing models cannot play it."""
    try:
        client.download(digest, place / "selected.tar.gz")
        old_tree = game_module_check.unpack_game_module(place / "selected.tar.gz", place / "selected")
        old_reports = {rules: game_module_check.summarize_game(old_tree, rules) for rules in reports}
    except (ClientError, BadProject) as error:
        old_reports = dict.fromkeys(reports, GameReport(error=str(error)))
    for rules, new in reports.items():
        old = old_reports[rules]
        for name, old_value in ({"game string": rules} | old.interface).items():
            if new.interface[name] != old_value:
                raise BadProject(
                    f"the {name} has changed from {old_value} to {new.interface[name]}, so the existing models and "
                    "games do not fit; train this version from scratch with `ringrift-node configs create NAME "
                    f"--openspiel {shlex.quote(rules)} --module {shlex.quote(str(game.module))}`"
                )
        if old.error:
            # Refusing would make it impossible to replace a version that is lost or broken.
            yield (
                f"warning: the game was not compared with version {digest[:12]} ({old.error}); "
                "jobs will fail if its actions or its observation shape have changed"
            )
        elif old.fingerprint != new.fingerprint:
            yield (
                "the rules or the observations have changed; the existing models, games and ratings are kept. "
                "To start from scratch as well, run `ringrift-node configs copy CONFIG NAME`"
            )

"""`configs create`, which starts training an OpenSpiel game or a copy of a config."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from executors.engines.learner_libraries import OPENSPIEL_EXTRA, describe_missing_libraries
from executors.engines.learner_parameters import BLOCKS, CHANNELS, SIMULATIONS, Parameter
from executors.game_rules import openspiel_rules
from executors.game_rules.trial_reports import BoardReading, TrialGames
from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.configs import copy_config, parse_assignments, validate_config_name
from ringrift_cluster.cli.commands.settings import By
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.configs import format_changed_values
from ringrift_cluster.client import Client, Conflict
from ringrift_cluster.diagnostics.unmet_requirements import describe_unmet_requirements
from ringrift_cluster.extensions.learner import game_module, game_module_settings, game_trials, openspiel_settings
from ringrift_cluster.extensions.learner.gpu_memory import fit_ram_to_nodes
from ringrift_cluster.extensions.learner.growth_limits import enable_growth
from ringrift_cluster.extensions.learner.mature_batch import schedule_mature_batch
from ringrift_cluster.extensions.learner.record_converter import find_learned_game
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.configs import ConfigChanged, match_parameter_paths
from ringrift_cluster.protocol.settings import SettingList
from ringrift_cluster.protocol.wire import decode_response
from statemachine.replica import Consistency
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template

#: The parameters that `configs create` also has as options.
_SIZES_BY_PATH = {
    "initial.params.channels": CHANNELS,
    "initial.params.blocks": BLOCKS,
    "selfplay.stage.params.simulations": SIMULATIONS,
}


class CreatedGame(msgspec.Struct, frozen=True):
    """A game config that trains an OpenSpiel game. `created` is false if such a config existed already."""

    config: str
    created: bool
    openspiel: str
    title: str
    players: int
    actions: int
    channels: int
    blocks: int
    simulations: int
    #: Requirements that no current node satisfies, and doubts about the game, including OpenSpiel's own warnings.
    warnings: list[str] = []
    #: The project that holds the game's code, if `--module` was given.
    module: game_module.GameModuleSummary | None = None
    #: How the built-in programs read the observation.
    board: BoardReading | None = None
    #: The games that were played to try the module.
    trial: TrialGames | None = None
    #: The number up to which the cluster raises `simulations`, or 0 if `simulations` is fixed.
    max_simulations: int = 0


def _get_range(parameter: Parameter) -> dict[str, Any]:
    return {"min": int(parameter.minimum), "max": int(parameter.maximum)}


def create_config(
    call: CliContext,
    name: Annotated[str, Argument(help="Name of the new config, such as hex7.")],
    values: Annotated[
        list[str] | None, Argument(help="NAME=VALUE, as for `configs set`, such as pause_after=8h.")
    ] = None,
    openspiel: Annotated[
        str | None, Option(help="OpenSpiel's name of the game, with any parameters, such as 'hex(board_size=7)'.")
    ] = None,
    module: Annotated[
        Path | None,
        Option(
            help="Your own game for --openspiel: a Python file, or a directory with helper modules.",
            requires="--openspiel",
        ),
    ] = None,
    copy_of: Annotated[
        str | None,
        Option(
            "--from",
            help="Copy the settings of this config, and train its game from scratch.",
            names="config",
            excludes="--openspiel --module --gpu --channels --blocks --simulations",
        ),
    ] = None,
    gpu: Annotated[bool, Option("--gpu", help="Run the jobs on GPUs, with a larger network and search.")] = False,
    channels: Annotated[
        int | None, Option(help="Width of the network. Default: 32, or 96 with --gpu.", **_get_range(CHANNELS))
    ] = None,
    blocks: Annotated[
        int | None, Option(help="Number of residual blocks. Default: 3, or 8 with --gpu.", **_get_range(BLOCKS))
    ] = None,
    simulations: Annotated[
        int | None,
        Option(
            help="Simulations per self-play move. Default: from 8, or from 64 with --gpu.",
            **_get_range(SIMULATIONS),
        ),
    ] = None,
    by: By = "cli",
) -> None:
    """Create a config. Training starts immediately.

    Specify either --openspiel or --from. For your own OpenSpiel game, add --module. To train with your own
    programs, use `projects add`.

    An OpenSpiel game must have perfect information, and can have dice. This machine and all nodes that run jobs need
    the package extra `openspiel`.
    """
    validate_config_name(name)
    new_values = parse_assignments(values or ())
    if openspiel is None:
        if not copy_of:
            raise fail(
                "specify either --openspiel GAME or --from CONFIG; for your own code, "
                "run `ringrift-node projects add`.",
                EXIT_USAGE,
            )
        copy_config(call, copy_of, name, values, by)
        return
    sizes = {"channels": channels, "blocks": blocks, "simulations": simulations}
    given_sizes = {field: value for field, value in sizes.items() if value is not None}
    given_sizes, new_values = _move_sizes_out_of_values(given_sizes, new_values)
    with game_module.pack_and_check_module(module, openspiel) if module else nullcontext() as own_game:
        facts = own_game.properties if own_game else _measure_game(openspiel)
        game, change = _create_openspiel_config(
            call, name, facts, given_sizes, new_values, gpu=gpu, by=by, own_game=own_game
        )
    next_step = f"run `ringrift-node configs show {name}` to follow the training"
    call.emit(game, lambda _: [*_format_created_game(game, change), next_step])


def plan_default_config(game: str, *, gpu: bool) -> Callable[[CliContext, str], bool]:
    """Check a game, and return the function with which `train` creates its config."""
    facts = _measure_game(game)

    def create_default_config(call: CliContext, name: str) -> bool:
        result, _ = _create_openspiel_config(call, name, facts, {}, {}, gpu=gpu, by="cli", accepts_other_settings=True)
        if result.created:
            call.emit(result, lambda value: _format_created_game(value, None))
        elif (learned := find_learned_game(call.client, name)) and learned.game.openspiel == facts.rules:
            return False
        else:
            raise fail(f"the config {name} exists and does not train {game}; choose another --config.", EXIT_USAGE)
        return True

    return create_default_config


def _measure_game(game: str) -> openspiel_rules.OpenSpielGameProperties:
    try:
        return openspiel_rules.measure_game_properties(game)
    except openspiel_rules.UnsupportedGameError as error:
        raise fail(str(error), EXIT_USAGE) from None


def _move_sizes_out_of_values(sizes: dict[str, int], values: dict[str, str]) -> tuple[dict[str, int], dict[str, str]]:
    """Treat a value such as `channels=64` like its option, because other defaults are derived from these sizes."""
    all_sizes, other_values = dict(sizes), {}
    for name, text in values.items():
        paths = match_parameter_paths(name, _SIZES_BY_PATH)
        parameter = _SIZES_BY_PATH[paths[0]] if paths else None
        if parameter is None or not parameter.accepts(parameter.normalize(text)):
            other_values[name] = text  # The cluster refuses an invalid value with its range.
            continue
        size = int(parameter.normalize(text))
        earlier_size = all_sizes.get(parameter.name, size)
        if earlier_size != size:
            raise fail(f"{parameter.name} is given as both {earlier_size} and {size}; specify it once.", EXIT_USAGE)
        all_sizes[parameter.name] = size
    return all_sizes, other_values


def _create_openspiel_config(
    call: CliContext,
    name: str,
    facts: openspiel_rules.OpenSpielGameProperties,
    given_sizes: dict[str, int],
    values: dict[str, str],
    *,
    gpu: bool,
    by: str,
    own_game: game_module.CheckedGameModule | None = None,
    accepts_other_settings: bool = False,
) -> tuple[CreatedGame, ConfigChanged | None]:
    project = game_module.choose_game_project(call.client, name, own_game) if own_game else ""
    setting = f"config/{name}"
    stored_json = _read_latest_setting(call.client, setting)
    is_new = not stored_json
    nodes = call.client.peers().peers
    sizes = replace(openspiel_settings.choose_default_hyperparameters(facts, gpu=gpu), **given_sizes)
    config = openspiel_settings.build_openspiel_game_config(
        facts, sizes, gpu=gpu, has_fixed_depth=SIMULATIONS.name in given_sizes
    )
    config = enable_growth(config, sizes, facts.cells)
    if not (gpu or facts.has_luck):
        config = schedule_mature_batch(config, facts)
    config = fit_ram_to_nodes(config, nodes)
    if project:
        config = game_module_settings.bind_config_to_project(config, project)
    change = None
    if is_new and own_game:
        change = game_module.create_config_with_project(call.client, name, config, values, project, own_game, by)
    elif is_new:
        _prepare_templates(call.client, by)
        if values:
            change = call.client.config_create(
                name, values, setting=msgspec.json.decode(settings_codec.encode(config)), by=by
            )
        # Another command may have created the config since the settings were read.
        is_new = change is not None or _create_setting_if_missing(call.client, setting, config, by)
    if not (is_new or accepts_other_settings):
        stored = decode_response(stored_json or _read_latest_setting(call.client, setting), GameConfig)
        if values or not _satisfies_options(stored, config, given_sizes):
            raise fail(
                f"the config {name} already exists with other settings; choose another name, "
                f"or edit it with `ringrift-node configs set {name} NAME=VALUE`.",
                EXIT_REFUSED,
            )
        config, sizes = stored, replace(sizes, **_read_sizes(stored))
    needs_by_stage = [(stage_name, stage.needs) for stage_name, stage in config.stages.items() if stage.needs]
    trial = own_game.trial if own_game else game_trials.read_openspiel_board(facts.rules)
    warnings = [
        *facts.warnings,
        *game_trials.iter_trial_warnings(trial, is_own_game=own_game is not None),
        *_describe_nodes_without_extra(nodes),
        *describe_unmet_requirements(needs_by_stage, nodes),
    ]
    result = CreatedGame(
        name,
        is_new,
        facts.rules,
        facts.title,
        facts.players,
        facts.actions,
        sizes.channels,
        sizes.blocks,
        sizes.simulations,
        [f"warning: {warning}" for warning in warnings],
        module=game_module.summarize_module(own_game, project) if own_game else None,
        board=trial.board,
        trial=trial.games,
        max_simulations=config.selfplay.max_simulations,
    )
    return result, change


def _prepare_templates(client: Client, by: str) -> None:
    """Create the job templates, and add the missing parameters to those that an earlier release created."""
    rows = {row.name: row for row in client.settings().settings}
    for name, template in openspiel_settings.build_openspiel_job_templates().items():
        row = rows.get(f"template/{name}")
        if row is None:
            _create_setting_if_missing(client, f"template/{name}", template, by)
            continue
        stored = decode_response(row.value, Template)
        extended = openspiel_settings.add_missing_parameters(name, stored)
        if extended != stored:
            value = msgspec.Raw(settings_codec.encode(extended).encode())
            try:
                client.change_setting(row.name, value, expected_version=row.version, by=by)
            except Conflict:
                # A simultaneous command may have added the same parameters.
                latest_json = _read_latest_setting(client, row.name)
                if not latest_json or decode_response(latest_json, Template) != extended:
                    raise


def _describe_nodes_without_extra(nodes: Iterable[Peer]) -> list[str]:
    workers = (
        node for node in nodes if node.status is not PeerStatus.DEAD and (node.facts.cpu_slots or node.facts.gpus)
    )
    lacking_nodes = [node for node in workers if node.missing_libraries]
    if not lacking_nodes:
        return []
    first, *others = lacking_nodes
    note = f"; the same applies to {', '.join(node.peer for node in others)}" if others else ""
    return [describe_missing_libraries(first.peer, first.missing_libraries or (), OPENSPIEL_EXTRA) + note]


def _create_setting_if_missing(client: Client, name: str, value: msgspec.Struct, by: str) -> bool:
    """Create a setting. Return false, and leave the setting unchanged, if it exists."""
    try:
        client.change_setting(name, msgspec.Raw(settings_codec.encode(value).encode()), expected_version=0, by=by)
    except Conflict:
        if not _read_latest_setting(client, name):
            raise
        return False
    return True


def _read_latest_setting(client: Client, name: str) -> str:
    """Return the JSON of a stored setting, or an empty string. The result includes the writes of other clients."""
    rows = client.run(client.session.get("/settings", SettingList, View(consistency=Consistency.LINEARIZABLE))).settings
    return next((bytes(row.value).decode() for row in rows if row.name == name), "")


def _satisfies_options(stored: GameConfig, wanted: GameConfig, given_sizes: dict[str, int]) -> bool:
    """Return whether a config has the game, the kind of device and the sizes that the command asks for.

    The other settings are not compared, because their defaults differ between releases.
    """

    def identify_game(config: GameConfig) -> tuple[object, ...]:
        rules = config.initial.params.get(openspiel_settings.OPENSPIEL)
        needs = config.training.stage.needs
        return config.initial.template, rules, bool(needs and needs.gpus)

    if SIMULATIONS.name in given_sizes and stored.selfplay.max_simulations:
        return False  # The option asks for a fixed depth.
    return identify_game(stored) == identify_game(wanted) and given_sizes.items() <= _read_sizes(stored).items()


def _read_sizes(config: GameConfig) -> dict[str, int]:
    params = {**config.selfplay.stage.params, **config.initial.params}
    texts = {parameter.name: params.get(parameter.name, "") for parameter in _SIZES_BY_PATH.values()}
    return {name: int(text) for name, text in texts.items() if text.isdecimal()}


def _format_created_game(game: CreatedGame, change: ConfigChanged | None) -> Iterable[str]:
    yield (
        f"{game.config} {'is created' if game.created else 'already exists'}: {game.title}, {game.openspiel}, "
        f"{game.players} players, {game.actions:,} actions"
    )
    if game.board is not None:
        yield game_trials.format_board(game.board)
    depth_note = " at first" if game.max_simulations else ""
    yield (
        f"network: {format_count(game.channels, 'channel')}, {format_count(game.blocks, 'block')}; "
        f"self-play: {format_count(game.simulations, 'simulation')} per move{depth_note}"
    )
    if game.module is not None:
        yield from game_module.format_module_summary(game.module)
    if game.trial is not None:
        yield game_trials.format_trial_games(game.trial)
    if change is not None:
        yield from format_changed_values(change)
    yield from game.warnings

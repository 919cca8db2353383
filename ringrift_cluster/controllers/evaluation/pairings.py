"""Builds the evaluation work items in which two players play groups of games, using the config's `gate` stage."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import count, islice

from msgspec import Struct
from msgspec.structs import replace

from executors.engines import version_players
from executors.engines.player_options import encode_options_as_json, strip_player_options
from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.controllers.evaluation import openings, time_limits
from ringrift_cluster.controllers.health.replacement import will_job_be_moved
from ringrift_cluster.controllers.work_items import build_stage_item
from statemachine import generated_ids
from statemachine.accounting.program_limits import GROUPS_PER_JOB, apply_size_limit
from statemachine.commands import Command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.origins import Purpose, RowOrigin
from statemachine.commands.work import AddWork
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.plans import MEETING
from statemachine.models.registry import participant_model_digest
from statemachine.origins import add_item_origin, build_pipeline_origin, get_test_origin, is_pipeline_test
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.matches import pair_key
from statemachine.schema.peers import PeerStatus
from statemachine.schema.plans import Plan
from statemachine.schema.work import OPEN_WORK, Work
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, count_games_per_group
from statemachine.state import State
from statemachine.tallies import wins_draws_losses
from statemachine.types import Input, Needs

#: How far the priority of other evaluations is below that of gating matches.
PRIORITY_REDUCTION = 5


class Pairing(Struct, frozen=True):
    """Two players, each a baseline or "SHA256@HARNESS", and the number of games that they still have to play."""

    config: str
    a: str
    b: str
    games: int
    #: The gating match or match plan that the games count towards.
    gauntlet: str = ""
    #: Overrides the priority of the `gate` stage.
    priority: int | None = None
    #: Maximum number of game groups per evaluation. If 0, `gate.groups_per_job` applies.
    groups: int = 0
    params: Mapping[str, str] = {}
    #: The test whose conditions apply to games that do not count towards it. Default: `gauntlet`.
    conditions_of: str = ""
    #: Whether the caller queues a single evaluation for all games, which must then not be shortened to save time.
    is_single_job: bool = False


def build_plan_pairing(config: GameConfig, plan: Plan, meeting: str, a: str, b: str, games: int) -> Pairing:
    """Return the missing games of a match in an A/B test or a tournament."""
    priority = plan.spec.priority
    if priority is None:
        priority = max(config.gate.stage.priority - PRIORITY_REDUCTION, 0)
    params = {MEETING: meeting}
    for side, player in (("a", a), ("b", b)):
        if plan.options and player in plan.options:
            params[f"options_{side}"] = encode_options_as_json(plan.options[player])
    return Pairing(plan.spec.config, a, b, games, plan.spec.plan, priority, params=params)


def add_missing_match_template(state: State, items: Sequence[AddWork]) -> list[Command]:
    """Return the items, after the command that stores the template of matches between code versions if they need it."""
    name = version_players.TEMPLATE
    if state.template(name) is not None or all(item.template != name for item in items):
        return [*items]
    value = settings_codec.encode(version_players.build_version_match_job_template())
    return [ChangeSetting(f"template/{name}", value, expected_version=0, by="match_plans"), *items]


def build_next_evaluation_items(
    state: State, pairing: Pairing, names: Iterable[str], existing_items: Sequence[Work] = (), stem: str = ""
) -> list[AddWork]:
    """Return the next evaluation work items for the remaining games of a pairing, at most one per name.

    The games of the unfinished items among `existing_items` are not queued again. In a test, `stem` is that of the
    match, whose earlier evaluations have used some of the openings.
    """
    config = apply_conditions_of_test(state, state.configs()[pairing.config], pairing.conditions_of or pairing.gauntlet)
    group_games = games_per_group(config)
    required_groups = -(-pairing.games // group_games)
    remaining_groups = required_groups - count_unfinished_game_groups(existing_items)
    names = list(names)
    if remaining_groups <= 0 or not names:
        return []
    groups_per_item = _choose_groups_per_item(state, config, pairing)
    free_ranges = openings.iter_free_opening_ranges(state, pairing.gauntlet, stem, group_games)
    # A stage that fixes the number of games cannot play fewer openings.
    min_length = max(openings.count_openings_of_job(config.gate.stage.params, group_games), 1)
    free_positions = range(0)
    items = []
    for name in names:
        if len(free_positions) < min_length:
            free_positions = next((positions for positions in free_ranges if len(positions) >= min_length), range(0))
        groups = min(groups_per_item, remaining_groups, len(free_positions))
        if groups <= 0:
            break
        item = _build_evaluation_item(state, config, pairing, name, groups)
        positions = free_positions[: openings.count_openings_of_job(item.params, group_games)]
        if openings.uses_opening_ranges(state, item.template):
            item = replace(item, params=item.params | openings.build_opening_params(state, item, names[0], positions))
        items.append(item)
        free_positions = free_positions[len(positions) :]
        remaining_groups -= groups
    return items


def build_check_items(
    state: State, pairing: Pairing, purpose: Purpose, names: Iterable[str], existing_items: Sequence[Work] = ()
) -> list[AddWork]:
    """Return the next evaluations of a pairing that belongs to no test, such as rating games."""
    items = build_next_evaluation_items(state, pairing, names, existing_items)
    return [add_item_origin(item, build_pipeline_origin(purpose)) for item in items]


def build_test_items(
    state: State, pairing: Pairing, stem: str, max_items: int, existing_items: Sequence[Work]
) -> list[AddWork]:
    """Return the next evaluations of a match in a test. Numbers of expired or refused evaluations are not reused."""
    last_number, _ = next(reversed(state.index.numbered_evaluations.get(stem, ())), (-1, ""))
    numbers = (n for n in count(last_number + 1) if generated_ids.build_numbered_id(stem, n) not in state.work)
    numbers_by_name = {generated_ids.build_numbered_id(stem, n): n for n in islice(numbers, max(max_items, 0))}
    origin = replace(_build_origin_of_test_items(state, pairing.gauntlet), group=stem)
    return [
        add_item_origin(item, replace(origin, number=numbers_by_name[item.work]))
        for item in build_next_evaluation_items(state, pairing, numbers_by_name, existing_items, stem)
    ]


def _build_origin_of_test_items(state: State, test_name: str) -> RowOrigin:
    test = state.gauntlets.get(test_name) or state.plans[test_name]
    origin = get_test_origin(test)
    return origin if is_pipeline_test(test) else RowOrigin(origin.creator, Purpose.TEST)


def _choose_groups_per_item(state: State, config: GameConfig, pairing: Pairing) -> int:
    """Return the number of groups that the pairing asks for, or fewer if a job would fail or exceed its time limit."""
    groups = pairing.groups or config.gate.groups_per_job
    stage = config.gate.stage
    # A program plays the number of games that its stage sets, but a match between code versions ignores the stage.
    has_fixed_games = "games" in stage.params and not version_players.extract_version_digest_prefix(pairing.a)
    if pairing.is_single_job or has_fixed_games:
        return groups
    if pairing.gauntlet not in state.plans:  # A plan can run other programs.
        groups = apply_size_limit(state, pairing.config, GROUPS_PER_JOB, groups)
    limit_ms = stage.timeout_ms or state.timing.job_timeout_ms("evaluation")
    test = pairing.conditions_of or pairing.gauntlet
    return time_limits.fit_groups_to_time_limit(state, pairing.config, test, groups, games_per_group(config), limit_ms)


def _compute_version_match_needs(state: State, config: GameConfig, pairing: Pairing) -> Needs | None:
    """Return the requirements of a job that runs two `play` programs, or None for those of the match template.

    The programs take turns, so they share their CPU slots and GPUs, but each holds its own memory.
    """
    plan = state.plans.get(pairing.conditions_of or pairing.gauntlet)
    if plan is None or not plan.conditions:
        return None
    needs = state.resource_needs(config.gate.stage)  # Under the plan's conditions, this is the `play` stage.
    if needs == Needs():
        return None
    # Without a reservation of GPU memory, the job has its GPUs to itself. Twice the amount might fit no GPU.
    return replace(needs, ram_bytes=2 * needs.ram_bytes, vram_bytes=0, nodes=1)


def _build_evaluation_item(state: State, config: GameConfig, pairing: Pairing, name: str, groups: int) -> AddWork:
    """Build a work item that plays `groups` groups of games.

    A model is passed as the input `a` or `b`. A baseline is passed as a parameter of the same name.
    """
    gate = config.gate
    stage = gate.stage
    if pairing.priority is not None:
        stage = replace(stage, priority=pairing.priority)
    compares_versions = bool(version_players.extract_version_digest_prefix(pairing.a))
    if compares_versions:
        needs = _compute_version_match_needs(state, config, pairing)
        stage = replace(stage, template=version_players.TEMPLATE, params={}, needs=needs)

    # Item names are reused after old items are purged, and the same seed would replay the same games.
    seed = derive_seed_from_id(f"{name} {state.cluster.seq}")
    params = {"seed": str(seed), "groups": str(groups)}
    # Some programs accept only a game count, not groups. A count that the stage sets takes precedence.
    if "games" not in gate.stage.params:
        params["games"] = str(groups * games_per_group(config))
    # Games of a player against itself must not affect the ratings.
    if pairing.a != pairing.b:
        params["participant_a"] = pairing.a
        params["participant_b"] = pairing.b
    if compares_versions:
        params["players"] = str(config.players)
        params[version_players.CONDITIONS_OF] = pairing.gauntlet
    else:
        params |= _build_engine_params(pairing, gate.harness)

    inputs = []
    for side, player in (("a", pairing.a), ("b", pairing.b)):
        digest = participant_model_digest(player)
        if digest:
            inputs.append(Input(name=side, digest=digest))
        else:
            params[side] = strip_player_options(player)
    params.update(pairing.params)
    return build_stage_item(
        name, "evaluation", pairing.config, stage, params=params, inputs=tuple(inputs), gauntlet=pairing.gauntlet
    )


def _build_engine_params(pairing: Pairing, default_harness: str) -> dict[str, str]:
    """Return the `engine` parameter for the two players, or no parameter if both use the default harness."""
    engines = []
    for player in (pairing.a, pairing.b):
        harness = version_players.extract_search_settings(player)
        # Heuristic weights imply the heuristic engine, so they need no explicit engine name.
        engines.append(harness.replace(HEURISTIC, "") or default_harness)
    if set(engines) == {default_harness}:
        return {}
    return {"engine": ",".join(engines)}


def get_rating_game_priority(config: GameConfig) -> int:
    """Return the priority of rating games, which is low enough that they do not delay gating matches."""
    return min(config.selfplay.stage.priority, max(config.gate.stage.priority - PRIORITY_REDUCTION, 0))


def rated_player_name(digest: str, config: GameConfig) -> str:
    """Return the name under which a model is rated: its digest and the evaluation harness."""
    return f"{digest}@{config.gate.harness}"


def get_head_to_head_score(state: State, config: str, player: str, opponent: str) -> tuple[int, int]:
    """Return the score of `player` against `opponent` in half points, and the number of their games."""
    standing = state.standings.get(pair_key(state.index.root_config(config), player, opponent))
    if standing is None:
        return 0, 0
    won, drawn, lost = wins_draws_losses(standing.tally)
    player_wins = won if player == standing.a else lost
    return 2 * player_wins + drawn, won + drawn + lost


def get_evaluation_settings_change_time_ms(state: State, key: str, config: GameConfig) -> int:
    """Return when a game config or the job template of its evaluations was last changed."""
    names = (f"config/{state.index.root_config(key)}", f"template/{config.gate.stage.template}")
    return max((state.settings[name].at_ms for name in names if name in state.settings), default=0)


def games_per_group(config: GameConfig) -> int:
    return count_games_per_group(config.players)


def count_unfinished_game_groups(items: Iterable[Work]) -> int:
    """Return the total number of game groups in the given evaluations that are still unfinished."""
    group_counts = (item.spec.params.get("groups", "") for item in items if item.status in OPEN_WORK)
    return sum(int(groups) for groups in group_counts if groups.isdecimal())


def iter_leftover_items_of_ended_matches[T: (Gauntlet, Plan)](
    state: State, tests: Mapping[str, T]
) -> Iterator[tuple[Work, T]]:
    """Yield each unfinished evaluation whose gating match or plan has ended, together with that match or plan."""
    for test_name, item_names in state.index.gauntlet_work.items():
        test = tests.get(test_name)
        if test is not None and test.finished_at_ms:
            for item_name in item_names:
                yield state.work[item_name], test


def list_evaluations_of_match(state: State, stem: str) -> list[Work]:
    """Return the evaluations of the match with this stem that have not expired, oldest first."""
    return [state.work[name] for _, name in state.index.numbered_evaluations.get(stem, ())]


def list_active_evaluations(state: State, test: str) -> list[Work]:
    """Return the unfinished evaluations of a gating match, excluding those on unreachable nodes."""
    items = (state.work[name] for name in state.index.gauntlet_work.get(test, ()))
    return [item for item in items if not is_on_unreachable_node(state, item)]


def is_on_unreachable_node(state: State, item: Work) -> bool:
    """Return whether a work item's job stays on a node without heartbeats, so that another item must play its games.

    This excludes a job that the `replacement` controller moves, because its item runs again.
    """
    job = state.jobs.get(item.job)
    if job is None:
        return False
    peer = state.peers.get(job.peer)
    return peer is not None and peer.status is not PeerStatus.ALIVE and not will_job_be_moved(state, job)


def iter_pending_evaluations(state: State, key: str) -> Iterator[Work]:
    """Yield the pending evaluation work items of a game config."""
    group = state.index.group("evaluation", key)
    if group:
        for _, _, name in group.queue:
            yield state.work[name]

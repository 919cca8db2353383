"""Every period as champion is stored, and a history from below feature level 5 contains nothing invented."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.champions.periods import iter_line_of_champions, list_champion_periods
from statemachine.commands.branches import EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.orphans import RegisterOrphan
from statemachine.earlier_levels.champions import infer_champion_periods
from statemachine.errors import Code
from statemachine.feature_levels import CHAMPION_PERIODS, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.models import ModelStatus
from statemachine.settings import Limits
from statemachine.settings.game_configs import Gate, Stage
from statemachine.types import Evidence
from tests.statemachine.experiments.test_branches import SLOW, config, spec
from tests.statemachine.experiments.test_populations import MEMBERS, START, STRONG, WEAK, restart
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
    participant,
    start_job,
    train_candidate,
)

NAMES = {digest_of(name): name for name in "abcdxy"} | {"": "none"}


def start_cluster(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    ungated_config = config(gate=Gate(Stage(TEMPLATE), promote="always"))
    node = join_node("n")
    return given(node, define_template(), change_setting(f"config/{CONFIG}", ungated_config), level=level)


def wait(cluster: StateMachineCluster) -> None:
    cluster.advance_time(2_000, beating=["n"])


def promote(cluster: StateMachineCluster, name: str, kind: str = "operator", key: str = CONFIG) -> int:
    """Promote a model, after training it if it is new. Return the time of the promotion."""
    wait(cluster)
    if digest_of(name) not in cluster.state.models:
        cluster.apply_steps(*train_candidate(name, key))
        wait(cluster)
    champion = cluster.state.index.champions.get(key, "")
    evidence = Evidence(kind, note="a reason")
    if kind == "gauntlet":
        evidence = Evidence(kind, f"gate-{name}", games=200, groups=100, llr_milli=3_000, upper_milli=2_944)
        opponent = participant(NAMES[champion]) if champion else "random"
        result = build_pair_result(participant(name), opponent, wins=70, losses=30)
        cluster.apply_steps(
            StartGauntlet(evidence.gauntlet, key, digest_of(name), opponent, floor_games=2),
            add_work(f"match-{name}", "evaluation", key, gauntlet=evidence.gauntlet),
            assign_work(f"match-{name}", "n"),
            complete_job(f"match-{name}", match=result),
            ConcludeGauntlet(evidence.gauntlet, "accepted", evidence),
        )
    cluster.apply_steps(PromoteModel(key, digest_of(name), champion, evidence))
    return cluster.now_ms


def roll_back(cluster: StateMachineCluster, name: str) -> int:
    """Restore a former champion, and return the time of the rollback."""
    wait(cluster)
    cluster.apply_steps(RollbackModel(CONFIG, digest_of(name), cluster.state.index.champions[CONFIG], "too weak"))
    return cluster.now_ms


def spend_machine_time(cluster: StateMachineCluster) -> None:
    work = f"selfplay-{cluster.index}"
    cluster.apply_steps(add_work(work), assign_work(work, "n"), start_job(work))
    wait(cluster)
    cluster.apply_steps(complete_job(work))


def delete_events(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(change_setting("limits", Limits(events=1)))
    cluster.apply_steps(change_setting("limits", Limits()))


def read_periods(cluster: StateMachineCluster, key: str = CONFIG) -> list[ChampionPeriod]:
    list_periods = list_champion_periods if cluster.state.cluster.supports(CHAMPION_PERIODS) else infer_champion_periods
    return list_periods(cluster.state, [key])[key]


def describe(cluster: StateMachineCluster, key: str = CONFIG) -> str:
    """Return the periods as `MODEL:CAUSE`, with `<` before a period whose start is not known."""
    return " ".join(
        f"{'' if period.is_start_exact else '<'}{NAMES[period.model]}:{period.cause}"
        for period in read_periods(cluster, key)
    )


def upgrade(cluster: StateMachineCluster, key: str = CONFIG) -> str:
    """Raise the feature level, check that this stores the inferred history, and describe that history."""
    inferred_periods = read_periods(cluster, key)
    assert not cluster.state.champion_periods
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    delete_events(cluster)
    assert read_periods(cluster.copy_via_snapshot(), key) == inferred_periods
    return describe(cluster, key)


@pytest.mark.parametrize("level", [CHAMPION_PERIODS - 1, SUPPORTED_FEATURE_LEVEL])
def test_rollbacks_add_periods_and_change_none(level):
    cluster = start_cluster(level)
    times = [
        promote(cluster, *step) for step in zip("abcd", ("initial", "gauntlet", "ungated", "operator"), strict=True)
    ]
    before_rollbacks = read_periods(cluster)
    times += [roll_back(cluster, "a"), roll_back(cluster, "c"), roll_back(cluster, "a")]
    periods = read_periods(cluster)
    assert describe(cluster) == "a:initial b:gating c:ungated d:operator a:rollback c:rollback a:rollback"
    assert [period.started_at_ms for period in periods] == times
    assert periods[:4] == before_rollbacks
    assert (periods[-1].reason, periods[-1].generation) == ("too weak", 1)
    assert not any(period.is_inferred for period in periods)
    assert cluster.state.models[digest_of("a")].promoted_at_ms == times[-1]


def test_a_repeated_or_refused_command_adds_no_period():
    cluster = start_cluster()
    promote(cluster, "a")
    promote(cluster, "b")
    roll_back(cluster, "a")
    roll_back(cluster, "a")
    cluster.assert_refused(RollbackModel(CONFIG, digest_of("b"), digest_of("c"), "late"), Code.CONFLICT)
    assert describe(cluster) == "a:operator b:operator a:rollback"


def test_a_rollback_records_the_spending_at_its_own_time():
    cluster = start_cluster()
    promote(cluster, "a")
    promote(cluster, "b")
    spend_machine_time(cluster)
    roll_back(cluster, "a")
    first, _, restored = read_periods(cluster)
    assert first.spent.machine_ms < restored.spent.machine_ms == cluster.state.totals[CONFIG].spent.machine_ms


def test_the_line_of_champions_skips_undone_promotions():
    cluster = start_cluster()
    for name in "abc":
        promote(cluster, name, "ungated")
    roll_back(cluster, "b")
    promote(cluster, "d")
    assert [NAMES[digest] for digest in iter_line_of_champions(cluster.state, CONFIG)] == ["d", "b", "a"]
    roll_back(cluster, "c")
    assert [NAMES[digest] for digest in iter_line_of_champions(cluster.state, CONFIG)] == ["c", "b", "a"]
    cluster.apply_steps(StartBranches((spec(),)))
    promote(cluster, "x", key=SLOW)
    assert [NAMES[digest] for digest in iter_line_of_champions(cluster.state, SLOW)] == ["x"]


def start_branch(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    cluster = start_cluster(level)
    promote(cluster, "a")
    wait(cluster)
    cluster.apply_steps(StartBranches((spec(),)))
    return cluster


def test_an_undone_take_over_stays_in_the_history_of_the_parent():
    cluster = start_branch()
    promote(cluster, "x", key=SLOW)
    promote(cluster, "b")
    cluster.apply_steps(TakeOverBranch(SLOW, "better"))
    promote(cluster, "y", key=SLOW)
    cluster.apply_steps(TakeBackBranch(SLOW, "worse"))
    assert describe(cluster) == "a:operator b:operator x:branch_promotion b:branch_rollback"
    assert [period.generation for period in read_periods(cluster)] == [1, 2, 3, 2]
    assert describe(cluster, SLOW) == "a:inherited x:operator y:operator x:branch_rollback"


def test_a_branch_without_its_own_champion_follows_its_parent_when_it_is_taken_over():
    cluster = start_branch()
    promote(cluster, "b")
    cluster.apply_steps(TakeOverBranch(SLOW, "better"), TakeBackBranch(SLOW, "worse"))
    assert describe(cluster) == "a:operator b:operator"
    assert describe(cluster, SLOW) == "a:inherited b:inherited"


def test_a_branch_from_scratch_inherits_the_model_that_another_branch_produced_first():
    cluster = start_cluster()
    promote(cluster, "a")
    cluster.apply_steps(StartBranches((spec(anew=True),)))
    assert describe(cluster, SLOW) == ""
    cluster.apply_steps(add_work("again", "training", SLOW), assign_work("again", "n"))
    cluster.apply_steps(complete_job("again", counts={}, outputs=(model_file("a"),)))
    assert describe(cluster, SLOW) == "a:inherited"


def test_a_restarted_member_of_a_population_continues_from_the_champion_of_another_member():
    cluster = start_cluster()
    cluster.apply_steps(replace(START, members=tuple(replace(member, anew=True) for member in MEMBERS)))
    promote(cluster, "x", key=WEAK)
    cluster.apply_steps(restart(1))
    promote(cluster, "y", key=STRONG)
    cluster.apply_steps(restart(2))
    assert describe(cluster, WEAK) == "x:operator none:inherited y:inherited"


def test_gating_matches_show_the_promotions_that_rollbacks_have_overwritten():
    cluster = start_cluster(level=CHAMPION_PERIODS - 1)
    promote(cluster, "a")
    times = [promote(cluster, name, "gauntlet") for name in "bcd"]
    times += [roll_back(cluster, "c"), roll_back(cluster, "a")]
    delete_events(cluster)
    assert upgrade(cluster) == "<a:unknown b:gating c:gating d:gating c:rollback a:rollback"
    assert [period.started_at_ms for period in read_periods(cluster)] == [times[0], *times]
    assert all(period.is_inferred for period in read_periods(cluster))
    roll_back(cluster, "d")
    assert describe(cluster).endswith("c:rollback a:rollback d:rollback")
    assert not read_periods(cluster)[-1].is_inferred


@pytest.mark.parametrize("has_rollback_events", [False, True])
def test_spending_shows_the_order_of_promotions_without_a_gating_match(has_rollback_events):
    cluster = start_cluster(level=CHAMPION_PERIODS - 1)
    for name in "abcd":
        promote(cluster, name, "ungated")
        spend_machine_time(cluster)
    delete_events(cluster)
    roll_back(cluster, "c")
    roll_back(cluster, "a")
    if not has_rollback_events:
        delete_events(cluster)
    assert upgrade(cluster) == "<a:unknown b:unknown <c:unknown d:unknown c:rollback a:rollback"


def test_a_period_that_may_be_a_promotion_or_a_rollback_has_no_cause():
    cluster = start_cluster(level=CHAMPION_PERIODS - 1)
    promote(cluster, "a")
    promote(cluster, "b")
    times = [roll_back(cluster, "a"), roll_back(cluster, "b")]
    delete_events(cluster)
    assert upgrade(cluster) == "a:unknown b:unknown"
    assert [period.started_at_ms for period in read_periods(cluster)] == times


def test_a_rollback_of_which_only_the_event_remains_shows_the_champion_that_it_replaced():
    cluster = start_cluster(level=CHAMPION_PERIODS - 1)
    promote(cluster, "a")
    promote(cluster, "b")
    delete_events(cluster)
    roll_back(cluster, "a")
    roll_back(cluster, "b")
    assert upgrade(cluster) == "<b:unknown a:rollback b:rollback"


def test_a_config_with_only_candidates_has_no_history():
    cluster = start_cluster(level=CHAMPION_PERIODS - 1)
    cluster.apply_steps(*train_candidate("a"))
    assert upgrade(cluster) == ""


def test_a_first_champion_that_beat_a_baseline_has_no_predecessor():
    cluster = start_cluster(level=CHAMPION_PERIODS - 1)
    promote(cluster, "a", "gauntlet")
    delete_events(cluster)
    assert upgrade(cluster) == "a:gating"


@pytest.mark.parametrize("level", [CHAMPION_PERIODS - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_recovered_former_champion_has_no_period_until_it_is_restored(level):
    cluster = start_cluster(level)
    promote(cluster, "a")
    cluster.apply_steps(RegisterOrphan(digest_of("x"), 1, "model", ("n",), CONFIG, status=ModelStatus.FORMER))
    delete_events(cluster)
    assert describe(cluster) == "a:operator"
    roll_back(cluster, "x")
    delete_events(cluster)
    assert describe(cluster) == "a:operator x:rollback"


def test_a_take_over_below_level_5_leaves_the_model_in_both_histories():
    cluster = start_branch(level=CHAMPION_PERIODS - 1)
    promote(cluster, "x", "gauntlet", key=SLOW)
    wait(cluster)
    cluster.apply_steps(TakeOverBranch(SLOW, "better"))
    delete_events(cluster)
    assert upgrade(cluster, SLOW) == "<a:unknown x:gating"
    assert [NAMES[period.model] for period in read_periods(cluster)] == ["a", "x"]


def test_an_undone_take_over_below_level_5_is_known_from_its_events():
    cluster = start_branch(level=CHAMPION_PERIODS - 1)
    promote(cluster, "x", key=SLOW)
    cluster.apply_steps(TakeOverBranch(SLOW, "better"))
    wait(cluster)
    cluster.apply_steps(TakeBackBranch(SLOW, "worse"))
    assert upgrade(cluster) == "a:operator x:operator a:rollback"


def test_the_history_ends_with_the_champion_even_if_no_record_shows_since_when():
    cluster = start_branch(level=CHAMPION_PERIODS - 1)
    assert describe(cluster, SLOW) == "a:inherited"
    cluster.apply_steps(EndBranch(SLOW, "completed", "done"))
    promote(cluster, "b")
    cluster.apply_steps(TakeOverBranch(SLOW, "better"), TakeBackBranch(SLOW, "worse"))
    assert upgrade(cluster, SLOW) == "<b:unknown"

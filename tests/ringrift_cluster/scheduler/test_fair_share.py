"""The components of a config's priority, and fair-share ordering."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.scheduler.curriculum import LearningProgress, compute_curriculum_priorities, estimate_elo_gain
from ringrift_cluster.scheduler.fair_share import (
    ConfigPriority,
    FairShareBalance,
    RunningJobUsage,
    ShareTracker,
    compute_config_priorities,
    compute_config_shares,
)
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.schema.matches import PairStanding
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Tally
from tests.support.fleet import Fleet
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    given,
    join_node,
    start_job,
)

MINUTE = 60_000


def config(**more: object) -> GameConfig:
    stage = Stage(template="run")
    return GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage), **more)  # type: ignore[arg-type]


def two_configs(**more: object) -> StateMachineCluster:
    return given(
        join_node("a"),
        change_setting(f"config/{CONFIG}", config(**more)),
        change_setting("config/hex8_2p", config()),
    )


@pytest.mark.parametrize(
    ("known", "terms"),
    [
        ({}, {}),
        ({"a": LearningProgress(), "b": LearningProgress(90, 9, 10, 1)}, {"a": 0.0, "b": 0.0}),
        ({"a": LearningProgress(90, 9, 10, 0), "b": LearningProgress(0, 9, 0, 0)}, {"a": 2.0, "b": -2.0}),
        ({"a": LearningProgress(90, 9, 10, 5), "b": LearningProgress(0, 9, 0, 5)}, {"a": 1.0, "b": -1.0}),
        ({"a": LearningProgress(0, 9, 0, 0), "b": LearningProgress(0, 9, 0, 0)}, {"a": 0.0, "b": 0.0}),
        (
            {name: LearningProgress(1, 1, 60 * (name == "a"), 0) for name in "abcd"},
            {"a": 3.0, "b": -2, "c": -2, "d": -2},
        ),
    ],
)
def test_the_curriculum_follows_the_elo_of_a_gpu_hour_as_far_as_that_is_certain(
    known: dict[str, LearningProgress], terms: dict[str, float]
) -> None:
    assert compute_curriculum_priorities(known) == terms


def test_a_result_says_how_much_stronger_a_model_is_and_how_sure_that_is() -> None:
    even, unsure = estimate_elo_gain(PairStanding(CONFIG, "a", "b", (Tally(1, 1, 50, 50, 0),)), "a")
    better, sure = estimate_elo_gain(PairStanding(CONFIG, "a", "b", (Tally(1, 1, 400, 600, 0),)), "b")
    assert even == pytest.approx(0)
    assert better == pytest.approx(70, abs=2)
    assert sure < unsure


def test_terms_are_shown_one_by_one_and_bounded() -> None:
    cluster = two_configs(weight=7, boost=6)
    found = compute_config_priorities(
        cluster.state, {CONFIG: LearningProgress(elo=900), "hex8_2p": LearningProgress(elo=-50)}
    )
    assert found[CONFIG] == ConfigPriority(weight=7, elo=3, curriculum=0, boost=6, starvation=0)
    assert found["hex8_2p"] == ConfigPriority(weight=10, elo=0, curriculum=0, boost=0, starvation=0)


def test_a_config_whose_selfplay_stands_still_rises() -> None:
    cluster = two_configs()
    cluster.apply_steps(add_work("w"), assign_work("w", "a"), start_job("w"), complete_job("w"))
    assert compute_config_priorities(cluster.state)[CONFIG].starvation == 0
    cluster.advance_time(24 * MINUTE, beating=("a",))
    assert compute_config_priorities(cluster.state)[CONFIG].starvation == pytest.approx(2)
    cluster.apply_steps(add_work("v"), assign_work("v", "a"))
    assert compute_config_priorities(cluster.state)[CONFIG].starvation == 0


def test_a_config_that_trains_is_not_starving() -> None:
    cluster = two_configs()
    cluster.apply_steps(add_work("w"), assign_work("w", "a"), start_job("w"), complete_job("w"))
    cluster.apply_steps(add_work("t", "training", unique=f"training/{CONFIG}"))
    assert compute_config_priorities(cluster.advance_time(24 * MINUTE, beating=("a",)).state)[CONFIG].starvation == 0


def test_the_other_jobs_of_a_config_count_against_its_selfplay() -> None:
    cluster = two_configs()
    cluster.apply_steps(add_work("export", "export"), assign_work("export", "a"))
    cluster.apply_steps(add_work("own"), add_work("others", config="hex8_2p"))
    balance = FairShareBalance(cluster.state, RunningJobUsage(cluster.state.jobs.values()))
    rows = [cluster.state.work[name] for name in ("own", "others")]
    assert min(rows, key=lambda row: balance.compute_sort_key(row, on_gpu=False)).work == "others"


def test_every_config_has_a_quarter_of_the_mean_at_least() -> None:
    given_parts = compute_config_shares({"a": ConfigPriority(1000, 0, 0, 0, 0), "b": ConfigPriority(0, 0, -2, 0, 0)})
    assert given_parts == {"a": 1000, "b": 125}
    assert compute_config_shares({"a": ConfigPriority(0, 0, 0, 0, 0)}) == {"a": 1}


def test_exceeding_the_share_by_one_job_counts_as_over_the_share() -> None:
    claims = ShareTracker({"a": 60, "b": 20, "c": 20}.__getitem__)
    claims.add_usage("a", 60 * MINUTE)
    assert not claims.is_over_share("a"), "nobody else wants any"
    claims.add_usage("b", 0)
    assert claims.get_target_fraction("a") == 0.75
    assert claims.get_entitled_usage("a") == 45 * MINUTE
    assert claims.is_over_share("a")
    claims.add_usage("b", 12 * MINUTE)
    assert not claims.is_over_share("a")


def test_gpus_and_cpu_slots_are_shared_separately() -> None:
    cluster = two_configs()
    cluster.apply_steps(add_work("w"), assign_work("w", "a"))
    balance = FairShareBalance(cluster.state, RunningJobUsage(cluster.state.jobs.values()))
    assert balance.types[False].used == {"selfplay": 10 * MINUTE}
    assert balance.types[True].used == {}


def test_a_kind_with_one_config_does_not_wait_for_all_configs_of_another_kind() -> None:
    cluster = two_configs()
    for n in range(4):
        key = (CONFIG, "hex8_2p")[n % 2]
        cluster.apply_steps(add_work(f"s{n}", "export", key), assign_work(f"s{n}", "a"), start_job(f"s{n}"))
        cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job(f"s{n}"))
    cluster.apply_steps(add_work("search-0", "search", ""), assign_work("search-0", "a"), start_job("search-0"))
    cluster.advance_time(1_000).apply_steps(complete_job("search-0"))
    cluster.apply_steps(
        add_work("more", "export"), add_work("others", "export", "hex8_2p"), add_work("search-1", "search", "")
    )
    balance = FairShareBalance(cluster.state, RunningJobUsage())
    rows = [cluster.state.work[name] for name in ("more", "others", "search-1")]
    assert min(rows, key=lambda row: balance.compute_sort_key(row, on_gpu=False)).work == "search-1"


@pytest.mark.system
@pytest.mark.parametrize("turns", [150, pytest.param(700, marks=pytest.mark.long("simulate-scheduling"))])
def test_no_kind_of_work_takes_the_share_of_another_on_one_machine(turns: int) -> None:
    """Training jobs and gating matches run first, and self-play still has time to produce the games that they need."""
    fleet = Fleet(peers=1, score=lambda work: 2 if work.startswith("gauntlet-") and "-g1-" not in work else 3)
    used = {"selfplay": 0, "training": 0, "evaluation": 0, "initial": 0}
    for _ in range(turns):
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            minutes = 8 if job.work_type == "training" else 4
            fleet.apply(ReportJob(job.job, job.fence, "running"))
            for _ in range(minutes * 30):
                fleet.send_heartbeats(step_ms=2_000)
            used[job.work_type] += minutes
            result = fleet.result(job)
            assert isinstance(result, CompleteJob)
            fleet.apply(result)
    total = sum(used.values())
    assert used["selfplay"] > 0.2 * total, used
    assert used["training"] > 0.1 * total, used
    assert used["evaluation"] > 0.1 * total, used


@pytest.mark.parametrize(("gpu_count", "sharers", "minutes"), [(0, 1, 60), (1, 1, 60), (4, 1, 240), (1, 3, 20)])
def test_a_running_job_pays_for_its_part_of_each_gpu(gpu_count: int, sharers: int, minutes: int) -> None:
    job = two_configs().when(add_work("w"), assign_work("w", "a")).job("w")
    usage = RunningJobUsage([replace(job, gpus=tuple("abcd"[:gpu_count]), sharers=sharers)])
    charges = list(usage.iter_machine_time_by_group(job.granted_at_ms + 60 * MINUTE))
    assert charges == [(gpu_count > 0, "selfplay", CONFIG, minutes * MINUTE)]

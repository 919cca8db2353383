"""The samples of a node's self-play, its exclusion, and its readmission."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.accounting import speed_groups
from statemachine.artifacts.game_needs import collect_needed_games_by_role
from statemachine.commands.matches import RecordMatch
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay, ReadmitToSelfplay
from statemachine.errors import Code
from statemachine.feature_levels import DEVIATING_GAMES, EXCLUSIONS_FROM_ALL_JOBS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs.selfplay_samples import (
    DEPARTED_NODE_MS,
    JOBS_PER_TASK,
    MAX_OLDER_JOBS,
    MAX_RECENT_JOBS,
    MIN_RECENT_JOBS,
)
from statemachine.schema.selfplay_nodes import SelfplaySample
from statemachine.schema.timings import PipelineTimings
from statemachine.work.excluded_nodes import is_node_in_service
from statemachine.work.training_nodes import could_run_stage_when_idle
from statemachine.work.window import select_training_window
from tests.statemachine.two_player_tests import TWO_WON_PAIRS
from tests.support.playing_nodes import PlayingCluster
from tests.support.state_machine import (
    CONFIG,
    add_claimable_work,
    add_work,
    assign_work,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    games_file,
    start_job,
)
from tests.support.training_lines import BRANCH

EXCLUDE = ExcludeFromSelfplay(CONFIG, "bad", "its games are short")


@pytest.fixture
def cluster() -> PlayingCluster:
    cluster = PlayingCluster()
    cluster.add_players("good", "bad")
    cluster.advance_time(1_000)
    return cluster


def list_window(cluster: PlayingCluster, config: str = CONFIG) -> list[str]:
    return [file.digest for file in select_training_window(cluster.copy_via_snapshot().state, config, 10**9)]


def get_samples(cluster: PlayingCluster, node: str = "bad") -> tuple[SelfplaySample, ...]:
    return cluster.state.selfplay_samples[f"{CONFIG} {node}"].samples


def get_totals(cluster: PlayingCluster, config: str = CONFIG) -> tuple[int, int]:
    totals = cluster.state.totals[config]
    return totals.games, totals.untrained_game_count


@pytest.mark.parametrize(("level", "node"), [(DEVIATING_GAMES - 1, ""), (SUPPORTED_FEATURE_LEVEL, "a")])
def test_file_records_the_node_that_played_it_first(level: int, node: str) -> None:
    cluster = PlayingCluster(level=level)
    cluster.add_players("other")
    for player in ("a", "other"):
        cluster.apply_steps(complete_job(cluster.start_selfplay(player), outputs=(games_file("same", 10),)))
    assert cluster.state.artifacts[games_file("same", 10).digest].node == node


def test_excluded_games_stay_stored_but_leave_the_window_and_the_totals(cluster: PlayingCluster) -> None:
    read_files = [cluster.play("bad", 1), cluster.play("good", 2)]
    cluster.train("g1")
    unread_files = [cluster.play("bad", 10), cluster.play("good", 20)]
    assert cluster.apply_steps(EXCLUDE) is True
    assert list_window(cluster) == [read_files[1], unread_files[1]]
    assert get_totals(cluster) == (22, 20)
    assert {*read_files, *unread_files} <= cluster.state.artifacts.keys()
    assert cluster.apply_steps(EXCLUDE) is False
    assert get_totals(cluster) == (22, 20)


def test_games_of_a_second_node_are_subtracted_from_the_remaining_unread_games(cluster: PlayingCluster) -> None:
    cluster.play("a", 10)
    cluster.play("bad", 100)
    cluster.apply_steps(EXCLUDE, replace(EXCLUDE, peer="a"))
    assert get_totals(cluster) == (0, 0)


def test_games_that_arrive_during_training_stay_new_after_an_exclusion(cluster: PlayingCluster) -> None:
    cluster.play("good", 100)
    cluster.play("bad", 4)
    training = cluster.queue_training(params={"games_seen": "104"})
    cluster.advance_time(1_000)
    cluster.play("bad", 50)
    cluster.play("good", 10)
    cluster.apply_steps(EXCLUDE)
    cluster.finish_training(training, "g1")
    assert get_totals(cluster) == (110, 10)


@pytest.mark.parametrize("queueing_step", range(5))
def test_waiting_games_do_not_depend_on_the_verdicts_during_training(
    cluster: PlayingCluster, queueing_step: int
) -> None:
    cluster.play("good", 100)
    for step, verdict in enumerate([EXCLUDE, ReadmitToSelfplay("bad")] * 2 + [None]):
        if verdict is EXCLUDE:
            cluster.play("bad", 4)
        if step == queueing_step:
            training = cluster.queue_training(params={"games_seen": str(get_totals(cluster)[0])})
        if verdict is not None:
            cluster.apply_steps(verdict)
        cluster.advance_time(1_000)
    cluster.play("good", 10)
    cluster.finish_training(training, "g1")
    assert get_totals(cluster) == (110, 10)


def test_exclusion_outlasts_the_removal_of_its_node(cluster: PlayingCluster) -> None:
    cluster.play("bad")
    cluster.apply_steps(EXCLUDE, LeavePeer("bad", 1), RemovePeer("bad"), add_work("more"))
    cluster.add_players("bad")
    cluster.assert_refused(assign_work("more", "bad"), Code.INELIGIBLE, "bad", CONFIG)


def test_games_up_to_the_given_time_remain(cluster: PlayingCluster) -> None:
    sound_file, sound_at_ms = cluster.play("bad"), cluster.now_ms
    cluster.advance_time(1_000)
    cluster.play("bad")
    cluster.apply_steps(replace(EXCLUDE, after_ms=sound_at_ms))
    assert list_window(cluster) == [sound_file]


def test_branch_keeps_its_total_but_the_games_are_no_longer_unread(cluster: PlayingCluster) -> None:
    cluster.start_branch()
    good_file = cluster.play("good", 5, BRANCH)
    cluster.play("bad", 10, BRANCH)
    cluster.apply_steps(replace(EXCLUDE, config=BRANCH))
    assert get_totals(cluster, BRANCH) == (15, 5)
    assert list_window(cluster, BRANCH) == [good_file]


def test_excluded_games_displace_no_needed_games(cluster: PlayingCluster) -> None:
    cluster.apply_steps(define_game_config(window_games=10))
    good_file = cluster.play("good")
    bad_file = cluster.play("bad", 100_000)
    cluster.apply_steps(EXCLUDE)
    assert {good_file, bad_file} <= set().union(*collect_needed_games_by_role(cluster.state, CONFIG).values())


def test_below_level_10_an_excluded_node_loses_only_the_self_play_of_that_config() -> None:
    cluster = PlayingCluster(level=EXCLUSIONS_FROM_ALL_JOBS - 1)
    cluster.play("a")
    item = cluster.start_selfplay("a")
    cluster.apply_steps(add_work("match", "evaluation"), assign_work("match", "a"), start_job("match"))
    cluster.apply_steps(replace(EXCLUDE, peer="a"), add_work("more"), add_work("next", "evaluation"))
    assert [cluster.state.work[name].status for name in (item, "match")] == ["cancelled", "running"]
    cluster.assert_refused(assign_work("more", "a"), Code.INELIGIBLE, "a", CONFIG)
    cluster.apply_steps(assign_work("next", "a"))


@pytest.mark.parametrize("config", [CONFIG, BRANCH])
@pytest.mark.parametrize("deviating_config", [CONFIG, BRANCH])
def test_excluded_node_loses_the_jobs_of_a_config_and_its_branches(
    cluster: PlayingCluster, deviating_config: str, config: str
) -> None:
    cluster.start_branch()
    cluster.play("a", config=deviating_config)
    cluster.apply_steps(define_game_config("other"))
    own_item, other_item = cluster.start_selfplay("a", config), cluster.start_selfplay("a", "other")
    cluster.apply_steps(add_work("match", "evaluation", config=config), assign_work("match", "a"), start_job("match"))
    late_result = complete_job("match", match=TWO_WON_PAIRS)(cluster)

    cluster.apply_steps(replace(EXCLUDE, peer="a", config=deviating_config))

    statuses = [cluster.state.work[name].status for name in (own_item, "match", other_item)]
    assert statuses == ["cancelled", "pending", "running"]
    cluster.assert_refused(late_result, Code.STALE_FENCE)
    assert (cluster.state.work["match"].attempts, cluster.state.matches) == (0, {})
    for work_type in ("selfplay", "evaluation", "training"):
        cluster.apply_steps(add_work(work_type, work_type, config=config))
        cluster.assert_refused(assign_work(work_type, "a"), Code.INELIGIBLE, "a", config)
    cluster.apply_steps(add_work("unrelated", "evaluation", config="other"), assign_work("unrelated", "a"))
    cluster.apply_steps(ReadmitToSelfplay("a"), assign_work("training", "a"))


def record_matches(cluster: PlayingCluster, node: str, *names: str, config: str = CONFIG) -> None:
    cluster.advance_time(1_000)
    result = replace(TWO_WON_PAIRS, a="heuristic", b="random")
    cluster.apply_steps(*(RecordMatch(name, config, result, node) for name in names))


def list_rated_matches(cluster: PlayingCluster) -> set[str]:
    names = {match.match for match in cluster.state.matches.values() if not match.voided}
    assert sum(standing.matches for standing in cluster.state.standings.values()) == len(names)
    return names


@pytest.mark.parametrize("deviating_config", [CONFIG, BRANCH])
def test_matches_of_an_excluded_node_leave_the_ratings(cluster: PlayingCluster, deviating_config: str) -> None:
    cluster.start_branch()
    cluster.apply_steps(define_game_config("other"))
    cluster.play("good", config=deviating_config)
    record_matches(cluster, "bad", "sound")
    sound_at_ms = cluster.now_ms
    record_matches(cluster, "bad", "spoiled")
    record_matches(cluster, "bad", "spoiled-in-branch", config=BRANCH)
    record_matches(cluster, "bad", "other-config", config="other")
    record_matches(cluster, "good", "other-node")
    cluster.play("bad", config=deviating_config)
    cluster.apply_steps(replace(EXCLUDE, config=deviating_config, after_ms=sound_at_ms))
    assert list_rated_matches(cluster) == {"sound", "other-config", "other-node"}


@pytest.mark.parametrize(
    ("level", "rated_matches"),
    [(EXCLUSIONS_FROM_ALL_JOBS - 1, {"alone", "compared"}), (SUPPORTED_FEATURE_LEVEL, {"alone"})],
)
def test_matches_from_before_any_other_node_played_stay_rated(level: int, rated_matches: set[str]) -> None:
    cluster = PlayingCluster(level=level)
    cluster.add_players("good", "bad")
    cluster.play("bad")
    record_matches(cluster, "bad", "alone")
    slow_job = cluster.start_selfplay("good")
    record_matches(cluster, "bad", "compared")
    cluster.finish_selfplay(slow_job)
    cluster.apply_steps(EXCLUDE)
    assert list_rated_matches(cluster) == rated_matches


def test_external_worker_is_excluded_too(cluster: PlayingCluster) -> None:
    for name in ("first", "second"):
        cluster.queue_for_pipeline(add_claimable_work(name), Purpose.SELFPLAY)
    cluster.apply_steps(claim_work("c1"))
    cluster.finish_selfplay("first")
    assert [is_node_in_service(cluster.state, name) for name in ("worker", "unknown")] == [True, False]
    cluster.apply_steps(replace(EXCLUDE, peer="worker"))
    assert list_window(cluster) == []
    assert cluster.apply_steps(claim_work("c2")) == []
    assert len(cluster.apply_steps(claim_work("c3", "other-worker"))) == 1


def test_result_that_arrives_after_the_exclusion_is_excluded_too(cluster: PlayingCluster) -> None:
    good_file = cluster.play("good", 5)
    cluster.play("bad")
    cluster.apply_steps(add_work("mine"), assign_work("mine", "bad"), EXCLUDE)
    late_file = cluster.finish_selfplay("mine", 7)
    assert late_file in cluster.state.artifacts
    assert list_window(cluster) == [good_file]
    assert get_totals(cluster) == (5, 5)
    assert cluster.state.selfplay_verdicts[f"{CONFIG} bad"].games == 17


def test_job_that_returns_after_an_outage_is_sampled_with_its_own_run_time(cluster: PlayingCluster) -> None:
    work = cluster.start_selfplay("bad")
    job = cluster.job(work)
    cluster.advance_time(2 * job.lease_ms, beating=["a", "good"])
    assert cluster.state.jobs[job.job].actual == "lost"
    cluster.advance_time(1_000, beating=["a", "good", "bad"])
    cluster.finish_selfplay(work, run_ms=7_000)
    assert [sample.run_ms for sample in get_samples(cluster)] == [7_000]
    cluster.apply_steps(EXCLUDE)
    assert list_window(cluster) == []


def test_speeds_of_an_excluded_node_size_no_job(cluster: PlayingCluster) -> None:
    cluster.apply_steps(define_game_config("other"))
    for node, config, seconds in (("bad", CONFIG, 1), ("good", CONFIG, 20), ("good", "other", 1)):
        work = cluster.start_selfplay(node, config)
        cluster.advance_time(seconds * 1_000, beating=["a", "good", "bad"])
        cluster.finish_selfplay(work)
    cluster.apply_steps(add_work("audit", "audit"), assign_work("audit", "good"), start_job("audit"))
    cluster.advance_time(1_000)
    cluster.apply_steps(complete_job("audit"))
    cluster.apply_steps(EXCLUDE)
    timings = cluster.state.timings[CONFIG]
    assert [timing.smallest.run_ms for timing in timings.selfplay.values()] == [20_000]
    assert speed_groups.find_group(timings, "cpu", "new") in timings.selfplay
    kept_speeds = {(row.config, row.work_type) for row in cluster.state.speeds.values()}
    assert kept_speeds == {("other", "selfplay"), (CONFIG, "audit")}
    assert speed_groups.forget_node(PipelineTimings(CONFIG), "bad") == PipelineTimings(CONFIG)


def test_node_without_samples_cannot_be_excluded_or_readmitted(cluster: PlayingCluster) -> None:
    cluster.assert_refused(EXCLUDE, Code.CONFLICT, "bad", CONFIG)
    cluster.assert_refused(ReadmitToSelfplay("bad"), Code.NOT_FOUND, "bad")


def test_repaired_node_plays_again_without_its_earlier_games(cluster: PlayingCluster) -> None:
    cluster.play("bad")
    cluster.apply_steps(EXCLUDE)
    assert cluster.apply_steps(ReadmitToSelfplay("bad")) == {"configs": [CONFIG], "restored_games": 0}
    new_file = cluster.play("bad")
    assert list_window(cluster) == [new_file]
    assert len(get_samples(cluster)) == 1


def test_trust_restores_only_the_games_of_the_latest_exclusion(cluster: PlayingCluster) -> None:
    cluster.play("bad", 3)
    cluster.apply_steps(EXCLUDE, ReadmitToSelfplay("bad"))
    cluster.advance_time(1_000)
    sound_file = cluster.play("bad", 10)
    cluster.apply_steps(EXCLUDE)
    for restored_games in (10, 0):
        assert cluster.apply_steps(ReadmitToSelfplay("bad", trust=True))["restored_games"] == restored_games
    assert list_window(cluster) == [sound_file]
    assert get_totals(cluster) == (10, 0)
    cluster.play("bad")
    assert cluster.apply_steps(EXCLUDE) is False


@pytest.mark.parametrize(
    ("counts", "moves", "outcomes"),
    [
        ({}, 0, ()),
        ({"moves": 90, "draws": 2}, 90, (0, 2, 8)),
        ({"draws": 2, "cut_off_games": 1, "wins_seat_1": 4, "wins_seat_2": 3}, 0, (1, 2, 4, 3)),
    ],
)
def test_sample_has_the_counts_that_the_program_reports(
    cluster: PlayingCluster, counts: dict[str, int], moves: int, outcomes: tuple[int, ...]
) -> None:
    cluster.play("bad", 10, **counts)
    (sample,) = get_samples(cluster)
    assert (sample.games, sample.moves, sample.outcomes) == (10, moves, outcomes)


def test_stopped_job_and_job_of_an_earlier_template_are_not_sampled(cluster: PlayingCluster) -> None:
    cluster.apply_steps(complete_job(cluster.start_selfplay("bad"), stopped=True))
    work = cluster.start_selfplay("bad")
    cluster.advance_time(1_000)
    cluster.apply_steps(define_template(nice=3))
    cluster.finish_selfplay(work)
    assert not cluster.state.selfplay_samples


@pytest.mark.parametrize(("games", "recent_jobs"), [(1, MAX_RECENT_JOBS), (1_000, MIN_RECENT_JOBS)])
def test_flood_of_jobs_leaves_samples_of_earlier_models(cluster: PlayingCluster, games: int, recent_jobs: int) -> None:
    cluster.play("bad", games)
    (first_sample,) = get_samples(cluster)
    cluster.switch_model()
    for _ in range(50):
        cluster.play("bad", games)
    assert get_samples(cluster)[0] == first_sample
    assert len(get_samples(cluster)) == recent_jobs + JOBS_PER_TASK + 1


def test_samples_of_departed_nodes_do_not_accumulate(cluster: PlayingCluster) -> None:
    cluster.play("good")
    cluster.play("bad")
    cluster.apply_steps(LeavePeer("bad", 1))
    cluster.advance_time(DEPARTED_NODE_MS + 1, beating=["a", "good"])
    cluster.play("a")
    assert {row.node for row in cluster.state.selfplay_samples.values()} == {"a", "good"}


def test_samples_are_bounded_but_include_the_fastest_job(cluster: PlayingCluster) -> None:
    cluster.play("bad", 5_000, run_ms=1_000)
    for _ in range(30):
        cluster.switch_model()
        cluster.play("bad", 1_000, run_ms=1_000)
    assert get_samples(cluster)[0].games == 5_000
    assert len(get_samples(cluster)) == MIN_RECENT_JOBS + MAX_OLDER_JOBS + 1


def test_an_excluded_node_is_no_candidate_for_training(cluster: PlayingCluster) -> None:
    cluster.play("bad")
    state, config = cluster.state, cluster.state.configs()[CONFIG]
    assert could_run_stage_when_idle(state, CONFIG, config, "training", state.peers["bad"])
    cluster.apply_steps(EXCLUDE)
    assert not could_run_stage_when_idle(state, CONFIG, config, "training", state.peers["bad"])

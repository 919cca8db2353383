"""The `watch` controller measures a strength trend, which follows the line of training and retains its models."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import find_expired_artifacts
from ringrift_cluster.controllers.training.trend_games import advance_trend
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.monitoring.alerts.rating_declines import collect_configs_judged_by_trend
from ringrift_cluster.scheduler.critical_path import CriticalPathRank, compute_critical_path_rank
from ringrift_cluster.scheduler.match_budget import may_start_trend_games
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.jobs import FailJob
from statemachine.commands.matches import RecordMatch, VoidMatch
from statemachine.commands.models import PromoteModel, RefuseModel
from statemachine.commands.trends import RecordTrend, Trend, TrendFinding, TrendVerdict
from statemachine.errors import Code
from statemachine.feature_levels import STRENGTH_TRENDS, SUPPORTED_FEATURE_LEVEL
from statemachine.models.trends import get_trend
from statemachine.schema.timings import PipelineTimings, TimeAccount
from statemachine.settings.cluster import Retention
from statemachine.types import Evidence
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    digest_of,
    participant,
)
from tests.support.training_lines import BRANCH, LineCluster


class TrendCluster(LineCluster):
    """A config without a gate, which retains a single former champion."""

    def __init__(
        self, *, keeps_state: bool = False, level: int = SUPPORTED_FEATURE_LEVEL, pacing: str = "independent"
    ) -> None:
        super().__init__(keeps_state=keeps_state, level=level, pacing=pacing)
        self.apply_steps(change_setting("retention", Retention(former_models=1)))
        self.change_gate(promote="always", stage=replace(self.state.config(CONFIG).gate.stage, max_attempts=1))

    @property
    def trend(self):
        return get_trend(self.copy_via_snapshot().state, CONFIG)

    @property
    def alerts(self):
        return {alert.kind: alert for alert in find_state_alerts(self.state)}

    def change_gate(self, **fields: object) -> None:
        config = self.state.stored_configs[CONFIG]
        self.apply_steps(change_setting(f"config/{CONFIG}", replace(config, gate=replace(config.gate, **fields))))
        if self.state.cluster.supports(STRENGTH_TRENDS):
            self.run_controller()

    def run_controller(self):
        commands = advance_trend(self.state, CONFIG, self.state.config(CONFIG))
        for command in commands:
            self.apply_steps(command)
        return commands

    def train_champion(self, name: str) -> None:
        self.train(name)
        self.apply_steps(PromoteModel(CONFIG, digest_of(name), self.state.index.champions[CONFIG], Evidence("ungated")))

    def measure(self, **percent_by_model: int) -> None:
        for name, percent in percent_by_model.items():
            self.train_champion(name)
            reference = f"{self.trend.reference}@policy-only"
            result = build_pair_result(participant(name), reference, 2 * percent, 200 - 2 * percent)
            self.apply_steps(RecordMatch(name, CONFIG, result))
            self.run_controller()

    def record_trend(self, **fields: object) -> None:
        trend_seq = self.state.training_lines[CONFIG].trend_seq
        self.apply_steps(RecordTrend(CONFIG, replace(self.trend, **fields), trend_seq))


def build_declining_cluster(*, keeps_state: bool = False) -> TrendCluster:
    cluster = TrendCluster(keeps_state=keeps_state)
    cluster.measure(g1=62, g2=50, g3=10, g4=10)
    assert "regression" in cluster.alerts
    return cluster


def test_the_reference_and_the_best_model_are_retained_while_the_trend_is_measured() -> None:
    cluster = build_declining_cluster()
    assert dict(find_expired_artifacts(cluster.state)).keys() == {digest_of("g2")}
    assert collect_configs_judged_by_trend(cluster.state) == {CONFIG}
    cluster.change_gate(watch_games=0)
    assert dict(find_expired_artifacts(cluster.state)).keys() == set(map(digest_of, ("g0", "g1", "g2")))
    assert "regression" not in cluster.alerts
    assert not collect_configs_judged_by_trend(cluster.state)


@pytest.mark.parametrize(("keeps_state", "head"), [(False, ("g1", "")), (True, ("g4", "g4"))])
def test_a_rollback_undoes_the_whole_decline_of_a_trainer_without_state(keeps_state: bool, head) -> None:
    cluster = build_declining_cluster(keeps_state=keeps_state)
    cluster.roll_back("g1")
    assert cluster.head() == head
    assert "regression" not in cluster.alerts


@pytest.mark.parametrize(
    ("keeps_state", "promote", "level", "status"),
    [
        (False, "always", SUPPORTED_FEATURE_LEVEL, "rejected"),
        (False, "always", STRENGTH_TRENDS - 1, "candidate"),
        (False, "test", SUPPORTED_FEATURE_LEVEL, "candidate"),
        (True, "always", SUPPORTED_FEATURE_LEVEL, "candidate"),
    ],
)
def test_a_waiting_candidate_does_not_undo_a_rollback(keeps_state: bool, promote: str, level: int, status: str) -> None:
    cluster = TrendCluster(keeps_state=keeps_state, level=level)
    cluster.train_champion("g1")
    cluster.train_champion("g2")
    cluster.train("g3")
    cluster.change_gate(promote=promote)
    cluster.roll_back("g1")
    assert cluster.state.models[digest_of("g3")].status == status


@pytest.mark.parametrize(
    ("level", "status"), [(SUPPORTED_FEATURE_LEVEL, "rejected"), (STRENGTH_TRENDS - 1, "candidate")]
)
def test_a_waiting_candidate_does_not_undo_the_promotion_of_an_earlier_model(level: int, status: str) -> None:
    cluster = TrendCluster(keeps_state=False, level=level)
    cluster.train("g1")
    cluster.train_champion("g2")
    cluster.train("g3")
    cluster.change_gate(promote="always")
    cluster.promote("g1")
    assert cluster.state.models[digest_of("g3")].status == status


@pytest.mark.parametrize("event", ["a short rollback", "a lost reference"])
def test_a_decline_and_its_best_model_outlast_other_events(event: str) -> None:
    cluster = build_declining_cluster()
    if event == "a short rollback":
        cluster.roll_back("g3")
    else:
        cluster.apply_steps(ForgetArtifact(digest_of("g0"), "x"))
    cluster.run_controller()
    assert cluster.trend.reference in cluster.state.artifacts
    assert "regression" in cluster.alerts
    assert digest_of("g1") not in dict(find_expired_artifacts(cluster.state))


def test_the_next_model_of_a_declined_state_is_compared_with_the_restored_model() -> None:
    cluster = build_declining_cluster(keeps_state=True)
    cluster.roll_back("g1")
    cluster.measure(g5=8)
    assert "regression" in cluster.alerts
    assert cluster.trend.best == digest_of("g1")


@pytest.mark.parametrize("cause", ["voided games", "other settings"])
def test_a_trend_restarts_from_its_best_model_and_finds_the_decline_again(cause: str) -> None:
    cluster = build_declining_cluster()
    if cause == "other settings":
        cluster.change_gate(stage=replace(cluster.state.config(CONFIG).gate.stage, params={"simulations": "8"}))
    else:
        cluster.apply_steps(VoidMatch("g3", "x"))
    cluster.run_controller()
    assert (cluster.trend.reference, cluster.trend.points) == (digest_of("g1"), ())
    cluster.measure(g5=8)
    assert "regression" in cluster.alerts


def test_a_reference_whose_matches_fail_is_replaced_without_ending_a_decline() -> None:
    cluster = build_declining_cluster()
    for name in ("g5", "g6"):
        cluster.train_champion(name)
        (item,) = cluster.run_controller()
        cluster.apply_steps(assign_work(item.work, "a"))
        job = cluster.state.jobs[cluster.state.work[item.work].job]
        cluster.apply_steps(FailJob(job.job, job.fence, "program", "unknown model format"))
    cluster.run_controller()
    cluster.measure(g7=55, g8=55, g9=55)
    assert (cluster.trend.reference, cluster.trend.best) == (digest_of("g6"), digest_of("g1"))
    assert "regression" in cluster.alerts


def test_an_imported_champion_starts_a_new_trend_that_a_late_command_cannot_overwrite() -> None:
    cluster = build_declining_cluster()
    late_command = RecordTrend(CONFIG, cluster.trend, cluster.state.training_lines[CONFIG].trend_seq)
    cluster.import_model("imported")
    cluster.promote("imported")
    cluster.assert_refused(late_command, Code.CONFLICT, CONFIG)
    cluster.run_controller()
    assert (cluster.trend.reference, cluster.trend.points) == (digest_of("imported"), ())


@pytest.mark.parametrize(("reference", "point_count"), [("g0", 2), ("g2", None)])
def test_a_collapse_drops_the_measurements_of_the_discarded_models(reference: str, point_count: int | None) -> None:
    cluster = TrendCluster()
    cluster.measure(g1=50)
    cluster.train("g2")
    points = (*cluster.trend.points, replace(cluster.trend.points[-1], generation_milli=2_000))
    cluster.record_trend(reference=digest_of(reference), points=points, finding=TrendFinding(TrendVerdict.DECLINING))
    cluster.apply_steps(RefuseModel(CONFIG, digest_of("g2"), "the model cannot play"))
    assert (cluster.trend and len(cluster.trend.points)) == point_count
    assert "regression" not in cluster.alerts


def test_a_model_with_few_games_counts_once_a_newer_model_can_play() -> None:
    cluster = TrendCluster()
    cluster.train_champion("g1")
    cluster.apply_steps(RecordMatch("g1", CONFIG, build_pair_result(participant("g1"), participant("g0"), 5, 5)))
    cluster.train_champion("g2")
    cluster.run_controller()
    assert cluster.trend.points[-1].games == 20
    (item,) = cluster.run_controller()
    assert [file.digest for file in item.inputs] == [digest_of("g2"), digest_of("g0")]
    assert cluster.run_controller() == []


def test_a_plateau_raises_not_learning() -> None:
    cluster = TrendCluster()
    cluster.record_trend(generation=300, finding=TrendFinding(TrendVerdict.PLATEAU, 100))
    assert [(reason.code, reason.count) for reason in cluster.alerts["not_learning"].reasons] == [("plateau", 200)]


def test_a_branch_and_a_cluster_at_an_earlier_level_have_no_trend() -> None:
    earlier_cluster = TrendCluster(level=STRENGTH_TRENDS - 1)
    earlier_cluster.train_champion("g1")
    earlier_cluster.roll_back("g0")
    assert not earlier_cluster.state.training_lines[CONFIG].trend_seq
    cluster = TrendCluster()
    cluster.start_branch()
    assert advance_trend(cluster.state, BRANCH, cluster.state.config(BRANCH)) == []


@pytest.mark.parametrize(
    ("pacing", "rating_time", "may_start"),
    [
        ("independent", TimeAccount(20, 5, 0), True),
        ("independent", TimeAccount(20, 18, 0), False),
        ("independent", TimeAccount(50, 5, 0), False),
        ("lockstep", TimeAccount(20, 5, 0), False),
    ],
)
def test_the_trend_leaves_machine_time_for_the_gate(pacing: str, rating_time: TimeAccount, may_start: bool) -> None:
    cluster = LineCluster(keeps_state=False, pacing=pacing)
    cluster.train("g1")
    cluster.promote("g1")
    cluster.apply_steps(add_work("games", "selfplay"))
    config = cluster.state.config(CONFIG)
    config = replace(config, selfplay=replace(config.selfplay, played_by="newest"))
    cluster.state.timings[CONFIG] = PipelineTimings(
        CONFIG, selfplay_time=TimeAccount(850, 0, 0), routine_match_time=TimeAccount(130, 0, 0), rating_time=rating_time
    )
    assert may_start_trend_games(cluster.state, CONFIG, config) is may_start


def test_voiding_a_match_of_other_players_keeps_the_trend() -> None:
    cluster = build_declining_cluster()
    cluster.apply_steps(RecordMatch("other", CONFIG, build_pair_result(participant("g1"), "random", 5, 5)))
    cluster.apply_steps(VoidMatch("other", "a faulty node"))
    assert "regression" in cluster.alerts


@pytest.mark.parametrize(("case", "has_alert"), [("untrained", True), ("improving", False), ("trained", False)])
def test_rejections_raise_an_alert_only_against_an_untrained_champion(case: str, has_alert: bool) -> None:
    cluster = TrendCluster()
    if case == "trained":
        cluster.train_champion("g1")
    for number in range(8):
        cluster.train(f"m{number}")
        cluster.apply_steps(RefuseModel(CONFIG, digest_of(f"m{number}"), "too weak"))
    if case == "improving":
        cluster.record_trend(finding=TrendFinding(TrendVerdict.IMPROVING))
    assert ("not_learning" in cluster.alerts) is has_alert


def test_a_decline_outlasts_an_ungated_import_and_its_rollback() -> None:
    cluster = build_declining_cluster()
    cluster.import_model("imported")
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("imported"), digest_of("g4"), Evidence("ungated")))
    assert "regression" in cluster.alerts
    cluster.roll_back("g4")
    assert "regression" in cluster.alerts
    assert cluster.trend.best == digest_of("g1")


@pytest.mark.parametrize("is_import_older", [False, True])
def test_the_decline_of_an_abandoned_line_does_not_affect_the_restored_line(is_import_older: bool) -> None:
    cluster = TrendCluster()
    if is_import_older:
        cluster.import_model("imported")
    cluster.train_champion("g1")
    cluster.change_gate(promote="test")
    cluster.train("g2")
    if not is_import_older:
        cluster.import_model("imported")
    cluster.promote("imported")
    trend = Trend(digest_of("imported"), 2, 9, digest_of("imported"), "", finding=TrendFinding(TrendVerdict.DECLINING))
    cluster.apply_steps(RecordTrend(CONFIG, trend, cluster.state.training_lines[CONFIG].trend_seq))
    cluster.roll_back("g1")
    assert cluster.head() == ("g2", "")
    assert "regression" not in cluster.alerts


@pytest.mark.parametrize("pacing", ["lockstep", "independent"])
def test_the_trend_games_of_a_candidate_never_delay_its_verdict(pacing: str) -> None:
    cluster = TrendCluster(pacing=pacing)
    cluster.change_gate(promote="test", baselines=(), floor_games=100, cap_games=100)
    cluster.train("g1")
    test = cluster.play_gating_games("g1", 25, 25, floor_games=100, cap_games=100)
    if pacing == "lockstep":
        assert not cluster.run_controller()
        cluster.apply_steps(ConcludeGauntlet(test, "inconclusive", Evidence("gauntlet", test, 100, 50)))
    assert cluster.status("g1") == "candidate"
    (item,) = cluster.run_controller()
    assert compute_critical_path_rank(cluster.state, cluster.state.work[item.work]) is CriticalPathRank.RATING

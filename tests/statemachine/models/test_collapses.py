"""With independent stages, only a collapse takes training back, and no job reads the games of a collapsed model."""

from __future__ import annotations

import pytest
from msgspec.structs import asdict, replace

from ringrift_cluster.controllers.garbage_collection import find_expired_artifacts
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands import AttributedCommand
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.gauntlets import ConcludeGauntlet2, ConcludeGauntlet3, StartGauntlet
from statemachine.commands.models import RefuseModel, RollbackModel, SkipCandidate
from statemachine.commands.origins import Purpose
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.feature_levels import SOUND_MODELS, SUPPORTED_FEATURE_LEVEL
from statemachine.models import collapses, line_storage
from statemachine.models.gate_role import is_gate_required
from statemachine.models.rejections import was_skipped
from statemachine.origins import build_pipeline_origin
from statemachine.settings.cluster import Retention
from statemachine.types import Evidence, ReasonCode
from statemachine.work.window import select_training_window
from tests.support.playing_nodes import PlayingCluster
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_game_config,
    digest_of,
    participant,
    play_games,
)
from tests.support.training_lines import BRANCH, BY_USER, LineCluster

GATING = build_pipeline_origin(Purpose.GATING)


def train_and_play(*names: str, keeps_state: bool = False, pacing: str = "independent") -> LineCluster:
    """Train a line of models, each of which plays one file of games."""
    cluster = LineCluster(keeps_state=keeps_state, pacing=pacing)
    for name in ("g0", *names):
        if name != "g0":
            cluster.train(name)
        cluster.apply_steps(*play_games(f"games-of-{name}", model=name))
    return cluster


def lose_match(
    cluster: LineCluster, name: str, code: ReasonCode, origin=GATING, opponent: str = "", *, is_sound: bool = True
) -> str:
    test = f"gate-{cluster.state.cluster.seq}"
    rival = f"{digest_of(opponent) if opponent else cluster.state.index.champions[CONFIG]}@policy-only"
    cluster.request(StartGauntlet(test, CONFIG, digest_of(name), rival), origin)
    cluster.apply_steps(add_work(f"{test}-0", "evaluation", gauntlet=test), assign_work(f"{test}-0", "a"))
    cluster.apply_steps(complete_job(f"{test}-0", counts={}, match=build_pair_result(participant(name), rival, 0, 50)))
    conclusion = ConcludeGauntlet2(test, "rejected", Evidence("gauntlet", test, 100, 50), code=code)
    cluster.apply_steps(conclusion if is_sound else ConcludeGauntlet3(**asdict(conclusion), is_sound=False))
    return test


def list_players_in_window(cluster: LineCluster) -> list[str]:
    names = {digest_of(f"g{number}"): f"g{number}" for number in range(9)}
    return [names[file.parent] for file in select_training_window(cluster.state, CONFIG, 10**6)]


def has_alert(cluster: LineCluster) -> bool:
    return "collapse" in [alert.kind for alert in find_state_alerts(cluster.state)]


@pytest.mark.parametrize(("pacing", "head"), [("independent", "g2"), ("lockstep", "g1")])
def test_a_rejection_takes_back_only_a_trainer_in_lockstep(pacing: str, head: str) -> None:
    cluster = train_and_play("g1", "g2", pacing=pacing)
    lose_match(cluster, "g2", ReasonCode.OTHER)
    assert cluster.head() == (head, "")
    assert list_players_in_window(cluster) == ["g0", "g1", "g2"]
    assert not has_alert(cluster)


def test_a_clear_loss_discards_the_descendants_and_the_untested_ancestors() -> None:
    cluster = train_and_play("g1", "g2", "g3", "g4")
    lose_match(cluster, "g1", ReasonCode.OTHER)
    cluster.apply_steps(SkipCandidate(CONFIG, digest_of("g2")))
    lose_match(cluster, "g3", ReasonCode.CLEAR_LOSS)
    assert cluster.head() == ("g1", "")
    assert cluster.status("g4") == "rejected"
    assert list_players_in_window(cluster) == ["g0", "g1"]
    assert cluster.events("TrainingCollapsed") == [digest_of("g3")]
    cluster.apply_steps(*play_games("late-games", model="g4"))
    assert list_players_in_window(cluster) == ["g0", "g1"]


def test_a_model_that_cannot_play_leaves_the_games_of_its_ancestors() -> None:
    cluster = train_and_play("g1", "g2", "g3")
    cluster.apply_steps(RefuseModel(CONFIG, digest_of("g2"), "the model cannot play"))
    assert cluster.head() == ("g0", "")
    assert [cluster.status(name) for name in ("g1", "g2", "g3")] == ["candidate", "rejected", "rejected"]
    assert list_players_in_window(cluster) == ["g0", "g1"]


def test_a_state_is_never_rewound() -> None:
    cluster = train_and_play("g1", "g2", keeps_state=True)
    lose_match(cluster, "g1", ReasonCode.CLEAR_LOSS)
    assert cluster.head() == ("g2", "g2")
    assert has_alert(cluster)
    assert cluster.status("g2") == "candidate"
    assert list_players_in_window(cluster) == ["g0"]


def test_a_collapse_lasts_until_a_later_model_holds_its_own() -> None:
    cluster = train_and_play("g1", "g2", keeps_state=True)
    lose_match(cluster, "g2", ReasonCode.CLEAR_LOSS)
    lose_match(cluster, "g1", ReasonCode.OTHER)
    cluster.train("g3", "g4")
    lose_match(cluster, "g3", ReasonCode.CLEAR_LOSS)
    assert has_alert(cluster.copy_via_snapshot())
    lose_match(cluster, "g4", ReasonCode.OTHER)
    assert not has_alert(cluster)


def test_an_operator_can_overrule_a_collapse() -> None:
    cluster = train_and_play("g1")
    lose_match(cluster, "g1", ReasonCode.CLEAR_LOSS)
    cluster.promote("g1")
    assert cluster.head() == ("g1", "")
    assert list_players_in_window(cluster) == ["g0", "g1"]
    assert not has_alert(cluster)


@pytest.mark.parametrize("case", ["a user's match", "a user's model", "an ancestor of the champion", "lockstep"])
def test_a_clear_loss_that_says_nothing_about_the_line_is_no_collapse(case: str) -> None:
    cluster = train_and_play("g1", "g2", "g3", pacing="lockstep" if case == "lockstep" else "independent")
    cluster.promote("g2")
    cluster.train_by_hand("mine")
    loser = {"a user's model": "mine", "an ancestor of the champion": "g1"}.get(case, "g3")
    lose_match(cluster, loser, ReasonCode.CLEAR_LOSS, BY_USER if case == "a user's match" else GATING)
    assert list_players_in_window(cluster) == ["g0", "g1", "g2", "g3"]
    assert not has_alert(cluster)


@pytest.mark.parametrize(
    ("code", "head", "players"),
    [
        (ReasonCode.OTHER, "g2", ["g0", "g1", "g2"]),
        (ReasonCode.CLEAR_LOSS, "g0", ["g0"]),
        (None, "g0", ["g0", "g1", "g2"]),
    ],
    ids=["a narrow loss", "a clear loss", "an operator"],
)
def test_the_cause_of_a_rollback_decides_what_it_undoes(code: ReasonCode | None, head: str, players: list[str]) -> None:
    cluster = train_and_play("g1", "g2")
    cluster.promote("g1")
    rollback = RollbackModel(CONFIG, digest_of("g0"), digest_of("g1"), "weaker")
    if code is not None:
        test = lose_match(cluster, "g1", code, build_pipeline_origin(Purpose.REGRESSION_CHECK), opponent="g0")
        rollback = AttributedCommand(build_pipeline_origin(Purpose.REGRESSION_CHECK, group=test), rollback)
    cluster.apply_steps(rollback)
    assert cluster.head() == (head, "")
    assert list_players_in_window(cluster) == players


def test_a_model_that_clearly_lost_in_lockstep_does_not_become_the_head_after_the_switch() -> None:
    cluster = train_and_play("g1", pacing="lockstep")
    lose_match(cluster, "g1", ReasonCode.CLEAR_LOSS)
    config = cluster.state.stored_configs[CONFIG]
    independent_config = replace(config, training=replace(config.training, pacing="independent"))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", independent_config))
    assert cluster.head() == ("g0", "")


def test_skipped_models_are_no_rejections() -> None:
    names = [f"m{number}" for number in range(12)]
    cluster = train_and_play()
    cluster.train(*names)
    for name in names:
        assert cluster.apply_steps(SkipCandidate(CONFIG, digest_of(name))) is True
    assert all(was_skipped(cluster.state.models[digest_of(name)]) for name in names)
    assert cluster.events("CandidateRejected") == []
    assert find_state_alerts(cluster.state) == ()
    assert cluster.head() == (names[-1], "")


def test_a_model_that_is_playing_or_decided_is_not_skipped() -> None:
    cluster = train_and_play("g1")
    cluster.play_gating_games("g1", wins=1, losses=1)
    assert [cluster.apply_steps(SkipCandidate(CONFIG, digest_of(name))) for name in ("g0", "g1")] == [False, False]
    assert [cluster.status(name) for name in ("g0", "g1")] == ["champion", "candidate"]


@pytest.mark.parametrize(("pacing", "head"), [("independent", "g2"), ("lockstep", "g0")])
def test_a_branch_starts_where_its_parent_continues(pacing: str, head: str) -> None:
    cluster = train_and_play("g1", "g2", pacing=pacing)
    cluster.start_branch()
    assert cluster.head(BRANCH) == (head, "")
    assert cluster.state.index.champions[BRANCH] == digest_of("g0")


def test_the_gate_is_routine_only_while_nothing_depends_on_it() -> None:
    cluster = train_and_play("g1", "g2")
    config = cluster.state.stored_configs[CONFIG]
    newest = replace(config, selfplay=replace(config.selfplay, played_by="newest"))
    assert is_gate_required(cluster.state, CONFIG, newest), "the first promotion must come early"
    cluster.promote("g1")
    assert is_gate_required(cluster.state, CONFIG, config)
    assert not is_gate_required(cluster.state, CONFIG, newest)
    assert is_gate_required(cluster.state, CONFIG, replace(newest, gate=replace(newest.gate, baselines=())))
    with_branch = cluster.copy_via_snapshot()
    with_branch.apply_steps(StartBranches((BranchSpec(BRANCH, CONFIG, "fork"),)))
    assert is_gate_required(with_branch.state, CONFIG, newest)
    lose_match(cluster, "g2", ReasonCode.CLEAR_LOSS)
    assert is_gate_required(cluster.state, CONFIG, newest)


def test_a_collapse_does_not_discard_the_games_of_an_excluded_node_again() -> None:
    cluster = PlayingCluster()
    cluster.apply_steps(define_game_config(pacing="independent"))
    cluster.add_players("bad")
    cluster.switch_model()
    collapsed_model, cluster.model = cluster.model, "g0"
    cluster.play("a", 5)
    cluster.model = collapsed_model
    cluster.play("a", 10)
    cluster.play("bad", 100)
    cluster.apply_steps(ExcludeFromSelfplay(CONFIG, "bad", "its games are short"))
    lose_match(cluster, collapsed_model, ReasonCode.CLEAR_LOSS)
    assert cluster.state.totals[CONFIG].untrained_game_count == 5


def test_the_games_of_a_collapsed_model_no_longer_make_training_due() -> None:
    cluster = train_and_play("g1")
    cluster.apply_steps(*play_games("good-games", model="g0"))
    good_games = cluster.state.artifacts[digest_of("good-games")].counts["games"]
    assert cluster.state.totals[CONFIG].untrained_game_count == 2 * good_games
    lose_match(cluster, "g1", ReasonCode.CLEAR_LOSS)
    assert cluster.state.totals[CONFIG].untrained_game_count == good_games


@pytest.mark.parametrize(("baselines", "head"), [((), "g1"), (("random",), "g4")])
def test_without_a_baseline_training_avoids_models_whose_match_fails_to_run(baselines, head: str) -> None:
    cluster = train_and_play("g1", "g2", "g3", "g4")
    config = cluster.state.stored_configs[CONFIG]
    config = replace(config, gate=replace(config.gate, baselines=baselines))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    lose_match(cluster, "g1", ReasonCode.OTHER)
    cluster.request(StartGauntlet("failing", CONFIG, digest_of("g3"), participant("g0")), GATING)
    cluster.apply_steps(ConcludeGauntlet2("failing", "abandoned", Evidence("gauntlet", "failing", note="it crashed")))
    assert cluster.head() == (head, "")
    cluster.train("g5")
    lose_match(cluster, "g5", ReasonCode.OTHER)
    assert cluster.head() == ("g5", "")


@pytest.mark.parametrize("pacing", ["independent", "lockstep"])
def test_a_model_that_cannot_play_is_a_collapse_before_any_games(pacing: str) -> None:
    cluster = LineCluster(keeps_state=False, pacing=pacing)
    cluster.train("g1")
    cluster.apply_steps(RefuseModel(CONFIG, digest_of("g1"), "the model cannot play"))
    assert cluster.head() == ("g0", "")
    assert has_alert(cluster) is (pacing == "independent")


@pytest.mark.parametrize(
    ("level", "heads"), [(SUPPORTED_FEATURE_LEVEL, ["g2", "g2", "g0"]), (SOUND_MODELS - 1, ["g0"] * 3)]
)
def test_training_returns_to_the_newest_sound_model_twice_and_then_to_the_champion(level: int, heads) -> None:
    cluster = LineCluster(keeps_state=False, pacing="independent", level=level)
    cluster.train("g1", "g2")
    lose_match(cluster, "g2", ReasonCode.OTHER)
    lose_match(cluster, "g1", ReasonCode.OTHER)
    for name, head in zip(("g3", "g4", "g5"), heads, strict=True):
        cluster.train(name)
        lose_match(cluster, name, ReasonCode.CLEAR_LOSS)
        assert cluster.head() == (head, "")


def test_an_uncertain_loss_neither_starts_nor_ends_a_collapse() -> None:
    cluster = train_and_play("g1", "g2", "g3")
    lose_match(cluster, "g1", ReasonCode.OTHER)
    lose_match(cluster, "g2", ReasonCode.OTHER, is_sound=False)
    assert (cluster.head(), has_alert(cluster)) == (("g3", ""), False)
    lose_match(cluster, "g3", ReasonCode.CLEAR_LOSS)
    assert cluster.head() == ("g1", "")
    cluster.train("g4")
    lose_match(cluster, "g4", ReasonCode.OTHER, is_sound=False)
    assert has_alert(cluster)


@pytest.mark.parametrize(("case", "head"), [("collapsed", "g0"), ("deleted", "g0"), ("overtaken", "g3")])
def test_training_returns_to_the_champion_if_the_sound_model_is_unusable(case: str, head: str) -> None:
    cluster = train_and_play("g1", "g2", "g3", "g4")
    lose_match(cluster, "g2", ReasonCode.OTHER)
    if case == "deleted":
        cluster.apply_steps(ForgetArtifact(digest_of("g2"), "removed"))
    if case == "overtaken":
        cluster.promote("g3")
    lose_match(cluster, "g2" if case == "collapsed" else "g4", ReasonCode.CLEAR_LOSS)
    assert cluster.head() == (head, "")


def test_the_sound_model_outlasts_retention_and_the_length_limit_of_the_line(monkeypatch) -> None:
    monkeypatch.setattr(line_storage, "MAX_STEPS", 3)
    cluster = train_and_play()
    cluster.apply_steps(change_setting("retention", Retention(rejected_models=0)))
    for name in ("g1", "g2"):
        cluster.train(name)
        lose_match(cluster, name, ReasonCode.OTHER)
    cluster.train("g3", "g4", "g5")
    assert dict(find_expired_artifacts(cluster.state)).keys() & cluster.state.models.keys() == {digest_of("g1")}
    lose_match(cluster, "g5", ReasonCode.CLEAR_LOSS)
    assert cluster.head() == ("g2", "")


def collapse_and_recover(cluster: LineCluster, collapsed_model: str, sound_model: str) -> None:
    for name, code in ((collapsed_model, ReasonCode.CLEAR_LOSS), (sound_model, ReasonCode.OTHER)):
        cluster.train(name)
        lose_match(cluster, name, code)


@pytest.mark.parametrize("keeps_state", [False, True])
@pytest.mark.parametrize("ending", ["a promotion", "sound generations"])
def test_the_alert_for_repeated_collapses_outlasts_a_sound_model(keeps_state: bool, ending: str, monkeypatch) -> None:
    monkeypatch.setattr(collapses, "SERIES_GENERATIONS", 3)
    cluster = train_and_play(keeps_state=keeps_state)
    for models in (("g1", "g2"), ("second", "successor")):
        collapse_and_recover(cluster, *models)
        assert not has_alert(cluster)
    collapse_and_recover(cluster, "g3", "g4")
    cluster.train("g5")
    assert has_alert(cluster.copy_via_snapshot())
    assert cluster.state.training_lines[CONFIG].collapse is None
    if ending == "a promotion":
        cluster.promote("g5")
    else:
        cluster.train("g6")
    assert not has_alert(cluster)
    collapse_and_recover(cluster, "g7", "g8")
    assert not has_alert(cluster)

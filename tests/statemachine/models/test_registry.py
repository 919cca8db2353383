"""Models: a candidate is promoted only with evidence, and a former champion can be restored."""

from __future__ import annotations

import pytest

from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import PromoteModel, RefuseModel, RollbackModel
from statemachine.errors import Code
from statemachine.feature_levels import PROMOTION_OF_REJECTED_MODELS, REPEATABLE_GATING, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.models import ModelStatus
from statemachine.types import Evidence, Input
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    build_pair_result,
    claim_work,
    complete_job,
    digest_of,
    given,
    model_file,
    participant,
    train_candidate,
)

INITIAL = Evidence("initial")


def promoted(name, previous="", evidence=INITIAL, config=CONFIG) -> PromoteModel:
    return PromoteModel(config, digest_of(name), digest_of(previous) if previous else "", evidence)


def crowned(*names: str, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """A cluster whose first model is the champion; the others are candidates."""
    cluster = given(*(step for name in names for step in train_candidate(name)), level=level)
    cluster.apply_steps(promoted(names[0]))
    return cluster


def passed(cluster: StateMachineCluster, gauntlet: str, candidate: str, against: str, pairs_won: int = 60) -> Evidence:
    """Play a gauntlet until it accepts the candidate, and return the evidence for the promotion."""
    work = f"eval-{gauntlet}"
    cluster.apply_steps(
        StartGauntlet(gauntlet, CONFIG, digest_of(candidate), participant(against)),
        add_work(work, "evaluation", gauntlet=gauntlet),
        claim_work(f"claim-{gauntlet}", work_types=("evaluation",)),
        complete_job(work, match=build_pair_result(participant(candidate), participant(against), wins=pairs_won)),
    )
    evidence = Evidence("gauntlet", gauntlet, 2 * pairs_won, pairs_won, llr_milli=3_000, upper_milli=2_944)
    cluster.apply_steps(ConcludeGauntlet(gauntlet, "accepted", evidence))
    return evidence


def status(cluster: StateMachineCluster, name: str) -> ModelStatus:
    return cluster.state.models[digest_of(name)].status


def test_a_training_makes_a_candidate_with_the_next_generation():
    cluster = given(
        add_work("s"), claim_work("c"), complete_job("s", games=7), *train_candidate("first", work_type="initial")
    )
    cluster.apply_steps(*train_candidate("second"))
    first, second = (cluster.state.models[digest_of(n)] for n in ("first", "second"))
    assert (first.generation, second.generation) == (0, 1)
    assert (second.status, second.config, second.work, second.games_seen) == ("candidate", CONFIG, "train-second", 7)
    assert cluster.state.totals[CONFIG].generations == 1
    assert cluster.events("ModelTrained") == [digest_of("first"), digest_of("second")]


def test_the_same_weights_trained_again_stay_one_model():
    cluster = given(*train_candidate("m"), add_work("again", "training"), claim_work("c"))
    cluster.apply_steps(complete_job("again", counts={}, outputs=(model_file("m"),)))
    assert cluster.state.models[digest_of("m")].work == "train-m"
    assert cluster.state.totals[CONFIG].generations == 1


def test_weights_that_belong_to_another_config_are_not_silently_swallowed():
    cluster = given(*train_candidate("m"), add_work("other", "training", "hex8_3p"), claim_work("c"))
    job = cluster.job("other")
    report = CompleteJob(job.job, job.fence, outputs=(model_file("m"),))
    cluster.assert_refused(report, Code.CONFLICT, "'other'", CONFIG, "hex8_3p")


def test_a_model_names_the_one_it_was_trained_from():
    cluster = given(add_work("t", "training", inputs=(Input("init", digest_of("old")),)), claim_work("c"))
    cluster.apply_steps(complete_job("t", counts={}, outputs=(model_file("new"),)))
    assert cluster.state.models[digest_of("new")].parent == digest_of("old")


def test_the_first_model_of_a_config_becomes_champion_without_a_test():
    cluster = given(*train_candidate("m"))
    assert cluster.apply_steps(promoted("m")) == {"model": digest_of("m"), "previous": ""}
    assert cluster.apply_steps(promoted("m")) == {"model": digest_of("m"), "repeat": True}
    assert cluster.state.index.champions == {CONFIG: digest_of("m")}
    assert cluster.state.totals[CONFIG].promotions == 0


def test_an_accepted_gauntlet_promotes_its_candidate_and_the_champion_becomes_a_former_one():
    cluster = crowned("old", "new")
    evidence = passed(cluster, "g1", "new", "old")
    cluster.apply_steps(promoted("new", "old", evidence))
    assert (status(cluster, "old"), status(cluster, "new")) == (ModelStatus.FORMER, ModelStatus.CHAMPION)
    assert cluster.state.models[digest_of("new")].evidence == evidence
    assert cluster.state.totals[CONFIG].promotions == 1
    assert cluster.events("ModelPromoted") == [digest_of("old"), digest_of("new")]


def test_a_promotion_tested_against_a_former_champion_is_refused():
    cluster = crowned("old", "first", "second")
    for_first, for_second = passed(cluster, "g1", "first", "old"), passed(cluster, "g2", "second", "old")
    cluster.apply_steps(promoted("first", "old", for_first))
    cluster.assert_refused(
        promoted("second", "old", for_second), Code.CONFLICT, digest_of("first")[:12], digest_of("old")[:12]
    )
    cluster.assert_refused(promoted("second", "first", for_second), Code.EVIDENCE, "'g2'")


def test_a_second_initial_champion_is_refused():
    cluster = crowned("old", "new")
    cluster.assert_refused(promoted("new", "old"), Code.EVIDENCE, CONFIG)


def test_an_operator_must_say_why():
    cluster = crowned("old", "new")
    cluster.assert_refused(promoted("new", "old", Evidence("operator")), Code.EVIDENCE, "note")
    cluster.apply_steps(promoted("new", "old", Evidence("operator", note="the gauntlet machine is broken")))


def test_evidence_of_another_kind_is_refused():
    cluster = given(*train_candidate("m"))
    cluster.assert_refused(promoted("m", evidence=Evidence("trust me")), Code.INVALID, "'trust me'")


def test_evidence_must_be_a_gauntlet_that_accepts_this_very_model():
    cluster = crowned("old", "new", "other")
    evidence = passed(cluster, "g1", "new", "old")
    cluster.assert_refused(promoted("other", "old", evidence), Code.EVIDENCE, digest_of("other")[:12])
    cluster.assert_refused(promoted("new", "old", Evidence("gauntlet", "g9", 120)), Code.NOT_FOUND, "'g9'")
    cluster.apply_steps(StartGauntlet("g2", CONFIG, digest_of("other"), participant("old")))
    cluster.assert_refused(promoted("other", "old", Evidence("gauntlet", "g2", 120)), Code.EVIDENCE, "running")


def test_evidence_must_name_the_games_that_the_table_counted():
    cluster = crowned("old", "new")
    passed(cluster, "g1", "new", "old")
    for games in (0, 119, 1_000):
        cluster.assert_refused(promoted("new", "old", Evidence("gauntlet", "g1", games)), Code.EVIDENCE, games, 120)


def test_a_promotion_is_of_a_known_model_of_that_config():
    cluster = given(*train_candidate("m"))
    cluster.assert_refused(promoted("ghost"), Code.NOT_FOUND)
    cluster.assert_refused(promoted("m", config="hex8_3p"), Code.INVALID, CONFIG, "hex8_3p")


def test_the_promotion_of_a_rejected_model_waits_for_its_feature_level():
    cluster = crowned("old", "new", level=PROMOTION_OF_REJECTED_MODELS - 1)
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("new"), participant("old")))
    cluster.apply_steps(ConcludeGauntlet("g", "abandoned", Evidence("gauntlet")))
    why = Evidence("operator", note="I like it")
    cluster.assert_refused(
        promoted("new", "old", why), Code.ILLEGAL_TRANSITION, "rejected", "ringrift-node feature-level 2"
    )


def build_cluster_with_rejected_model() -> StateMachineCluster:
    """Build a cluster in which the model `new` was rejected for an abandoned gauntlet before an upgrade."""
    cluster = crowned("old", "new", level=REPEATABLE_GATING - 1)
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("new"), participant("old")))
    cluster.apply_steps(ConcludeGauntlet("g", "abandoned", Evidence("gauntlet")))
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert status(cluster, "new") is ModelStatus.REJECTED
    return cluster


def test_an_operator_overrules_a_verdict_with_a_reason_that_is_kept_and_told():
    cluster = build_cluster_with_rejected_model()
    cluster.assert_refused(promoted("new", "old", Evidence("operator")), Code.EVIDENCE, "note")
    cluster.apply_steps(promoted("new", "old", Evidence("operator", note="its test was broken")))
    assert (status(cluster, "old"), status(cluster, "new")) == (ModelStatus.FORMER, ModelStatus.CHAMPION)
    told = [event for event in cluster.state.events.values() if event.kind == "ModelPromoted"][-1].detail
    assert (told["reason"], told["overruled"]) == ("its test was broken", "rejected")
    again = promoted("old", "new", Evidence("operator", note="back"))
    cluster.assert_refused(again, Code.ILLEGAL_TRANSITION, f"ringrift-node models rollback {CONFIG} {digest_of('old')}")


def test_a_rejected_model_that_passes_a_later_test_is_promoted():
    cluster = build_cluster_with_rejected_model()
    cluster.apply_steps(promoted("new", "old", passed(cluster, "g2", "new", "old")))
    assert status(cluster, "new") is ModelStatus.CHAMPION


def test_a_rejected_model_whose_file_was_forgotten_is_not_promoted():
    cluster = build_cluster_with_rejected_model()
    cluster.apply_steps(ForgetArtifact(digest_of("new"), "old"))
    cluster.assert_refused(
        promoted("new", "old", Evidence("operator", note="good")), Code.CONFLICT, digest_of("new")[:12]
    )


def test_a_candidate_whose_test_failed_and_whose_file_was_forgotten_is_not_promoted():
    cluster = crowned("old", "new")
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("new"), participant("old")))
    cluster.apply_steps(
        ConcludeGauntlet("g", "abandoned", Evidence("gauntlet")), ForgetArtifact(digest_of("new"), "old")
    )
    assert status(cluster, "new") is ModelStatus.CANDIDATE
    cluster.assert_refused(
        promoted("new", "old", Evidence("operator", note="good")), Code.CONFLICT, digest_of("new")[:12]
    )


def test_a_rollback_puts_a_former_champion_back():
    cluster = crowned("old", "new")
    cluster.apply_steps(promoted("new", "old", passed(cluster, "g", "new", "old")))
    back = RollbackModel(CONFIG, digest_of("old"), digest_of("new"), "it blunders")
    assert cluster.apply_steps(back) == {"model": digest_of("old"), "previous": digest_of("new")}
    assert cluster.apply_steps(back) == {"model": digest_of("old"), "repeat": True}
    assert (status(cluster, "old"), status(cluster, "new")) == (ModelStatus.CHAMPION, ModelStatus.FORMER)
    assert cluster.state.totals[CONFIG].promotions == 1
    assert cluster.events("PromotionRolledBack") == [digest_of("old")]


def test_a_rollback_needs_a_former_champion_and_the_present_one():
    cluster = crowned("old", "new")
    old, new = digest_of("old"), digest_of("new")
    cluster.assert_refused(RollbackModel(CONFIG, new, old, "x"), Code.ILLEGAL_TRANSITION, "candidate")
    cluster.apply_steps(promoted("new", "old", passed(cluster, "g", "new", "old")))
    cluster.assert_refused(RollbackModel(CONFIG, old, old, "x"), Code.CONFLICT, new[:12])
    cluster.assert_refused(RollbackModel("hex8_3p", old, new, "x"), Code.INVALID, "hex8_3p")
    cluster.assert_refused(RollbackModel(CONFIG, digest_of("ghost"), new, "x"), Code.NOT_FOUND)


@pytest.mark.parametrize("work_type", ["selfplay", "export"])
def test_any_work_that_makes_a_model_file_makes_a_candidate(work_type):
    cluster = given(add_work("w", work_type), claim_work("c"), complete_job("w", outputs=(model_file("m"),)))
    assert status(cluster, "m") is ModelStatus.CANDIDATE


def test_a_candidate_that_cannot_play_is_refused_with_the_reason():
    cluster = crowned("old", "new")
    refusal = RefuseModel(CONFIG, digest_of("new"), "it cannot play: no zip file")
    assert cluster.apply_steps(refusal) is True
    assert cluster.apply_steps(refusal) is False
    row = cluster.state.models[digest_of("new")]
    assert (row.status, row.evidence) == ("rejected", Evidence("validation", note="it cannot play: no zip file"))
    (event,) = (event for event in cluster.state.events.values() if event.kind == "CandidateRejected")
    assert event.detail["reason"] == "it cannot play: no zip file"
    assert cluster.apply_steps(RefuseModel(CONFIG, digest_of("old"), "worse")) is False, "it is the champion"

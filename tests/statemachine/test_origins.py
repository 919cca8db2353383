"""Rows store their origin and their reason codes. Only a row from an earlier level is judged by its ID or its text."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from statemachine import generated_ids, origins, reasons
from statemachine.commands import AttributedCommand, IdempotentCommand, required_feature_level
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.gauntlets import ConcludeGauntlet, ResumeGauntlet, StartGauntlet
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.commands.work import AddWork, AddWork4, CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import ORIGINS, REASON_CODES, SUPPORTED_FEATURE_LEVEL
from statemachine.models.registry import may_skip_gating_match
from statemachine.queries import is_result_optional
from statemachine.schema.artifacts import RECOVERED
from statemachine.schema.peers import OWNER_HOURS_PREFIX, PREEMPTED, STOPPING
from statemachine.types import Beat, Evidence, Format, NotReadyCode, Output, ReasonCode, Take
from tests.support.state_machine import CONFIG, add_work, build_peer_facts, digest_of, join_node, play_games
from tests.support.training_lines import BY_ADMIN, BY_USER, LineCluster

DIGEST = digest_of("model")
TRAINING = generated_ids.build_numbered_id(generated_ids.build_training_stem(CONFIG, 4), 1)
#: The IDs that controllers generate, with the purpose of their items.
GENERATED_ITEMS = {
    generated_ids.build_numbered_id(generated_ids.build_initial_stem(CONFIG), 1): Purpose.INITIAL,
    generated_ids.build_numbered_id(generated_ids.build_selfplay_stem(CONFIG), 7): Purpose.SELFPLAY,
    TRAINING: Purpose.TRAINING,
    generated_ids.build_stage_id(TRAINING, "export"): Purpose.TRAINING,
    generated_ids.build_baseline_check_id(CONFIG, DIGEST, 1): Purpose.BASELINE_CHECK,
    generated_ids.build_equal_time_test_id(CONFIG, 1, 0): Purpose.EQUAL_TIME,
    generated_ids.build_watch_stem(CONFIG, DIGEST, DIGEST, 0): Purpose.RATING,
    generated_ids.build_calibration_stem(CONFIG, DIGEST, "policy-only", "v1"): Purpose.CALIBRATION,
    generated_ids.build_audit_id(DIGEST): Purpose.AUDIT,
    generated_ids.build_search_item_id("logs", 1, 2): Purpose.SEARCH,
}
BOTH_LEVELS = pytest.mark.parametrize("level", [ORIGINS - 1, SUPPORTED_FEATURE_LEVEL])
REPORT = Output("report.txt", digest_of("report"), 10, "report")


@BOTH_LEVELS
@pytest.mark.parametrize(("name", "purpose"), GENERATED_ITEMS.items())
def test_the_id_of_an_item_matters_only_below_the_level_that_stores_origins(name, purpose, level):
    cluster = LineCluster(level=level)
    cluster.request(add_work(name, "report"))
    cluster.finish(name, REPORT)
    item, is_stored = cluster.state.work[name], level >= ORIGINS
    assert origins.get_item_origin(item).purpose is (Purpose.REQUEST if is_stored else purpose)
    assert (generated_ids.skip_taken_id(name, cluster.state.work) != name) == is_stored
    if is_stored:
        assert origins.get_artifact_origin(cluster.state.artifacts[REPORT.digest]) == BY_USER
        checks = (origins.is_pipeline_item, origins.is_controller_item, origins.is_stage_item)
        assert not any(check(item) for check in checks)
        assert not origins.is_item_of_search(item, "logs")
        assert not origins.is_search_evaluation(item, {"logs"})
        assert not origins.is_stage_of_training(item, replace(item, spec=replace(item.spec, work=TRAINING)))


def test_a_user_may_call_an_item_search_logs():
    cluster = LineCluster(keeps_state=False)
    cluster.request(add_work("search/logs", "report"))
    assert is_result_optional(cluster.state, cluster.state.work["search/logs"])


def test_an_origin_is_inferred_with_the_numbers_in_an_old_id():
    cluster = LineCluster(level=ORIGINS - 1)
    cluster.train("g1")
    model, name = cluster.state.models[digest_of("g1")], generated_ids.build_stage_id(TRAINING, "export")
    cluster.request(add_work(name, "export"))
    expected = RowOrigin(Creator.PIPELINE, Purpose.TRAINING, TRAINING, number=1, generation=4, stage="export")
    assert origins.get_item_origin(cluster.state.work[name]) == expected
    tests = {
        generated_ids.build_gating_match_id(CONFIG, model, DIGEST, 0): (Purpose.GATING, 1),
        generated_ids.build_regression_check_id(model, DIGEST): (Purpose.REGRESSION_CHECK, 1),
        "mine": (Purpose.REQUEST, 0),
    }
    for name, (purpose, generation) in tests.items():
        cluster.request(StartGauntlet(name, CONFIG, model.digest, "random"))
        origin = origins.get_test_origin(cluster.state.gauntlets[name])
        assert (origin.purpose, origin.generation) == (purpose, generation)
        assert origins.is_pipeline_test(cluster.state.gauntlets[name]) == (name != "mine")


@BOTH_LEVELS
def test_a_controller_states_the_origin_of_its_test(level):
    cluster, population = LineCluster(level=level), f"{CONFIG}.group"
    origin = origins.build_pipeline_origin(Purpose.POPULATION_ROUND, group=population)
    name = generated_ids.build_population_round_id(population, 1)
    plan = StartPlan(name, CONFIG, Format.ROUND_ROBIN, ("random", "heuristic"), 10)
    cluster.request(plan, origin)
    cluster.apply_steps(replace(plan, plan="mine"))
    assert origins.get_test_origin(cluster.state.plans[name]).group == population
    assert origins.get_test_origin(cluster.state.plans["mine"]).purpose is Purpose.REQUEST


@BOTH_LEVELS
def test_an_upload_is_an_import(level):
    cluster = LineCluster(level=level)
    cluster.request(RegisterArtifact(DIGEST, 10, "model", CONFIG, "a"), BY_ADMIN)
    creator = Creator.ADMIN if level >= ORIGINS else Creator.UNKNOWN
    assert origins.get_artifact_origin(cluster.state.artifacts[DIGEST]) == RowOrigin(creator, Purpose.IMPORT)


def test_the_origin_of_a_request_applies_to_no_other_command():
    cluster = LineCluster()
    once = IdempotentCommand("request", cluster.now_ms + 9_000, add_work("first"))
    refused = add_work("refused", template="missing")
    cluster.apply(AttributedCommand(BY_USER, once), AttributedCommand(BY_ADMIN, refused), add_work("second"))
    assert [cluster.state.work[name].origin for name in ("first", "second")] == [BY_USER, UNSET]
    assert required_feature_level(AttributedCommand(BY_USER, once)) == ORIGINS


def test_a_request_cannot_state_an_origin():
    forged = AddWork4("forged", "training", origin=origins.build_pipeline_origin(Purpose.TRAINING))
    LineCluster().assert_refused(AttributedCommand(BY_ADMIN, forged), Code.INVALID, "forged")
    assert required_feature_level(forged) == ORIGINS


def test_the_pipeline_neither_adopts_nor_reads_the_item_of_a_user():
    cluster = LineCluster()
    cluster.request(add_work("taken", "shuffle"))
    origin = origins.build_pipeline_origin(Purpose.TRAINING)
    for item in (add_work("taken", "shuffle"), add_work("next", "training", depends_on=("taken",))):
        cluster.assert_refused(origins.add_item_origin(item, origin), Code.CONFLICT, "taken")
    cluster.request(add_work("taken_1"))
    assert generated_ids.skip_taken_id("taken", cluster.state.work) == "taken_2"


def test_the_final_command_combines_a_window_with_the_outputs_of_another_item():
    cluster = LineCluster()
    cluster.apply_steps(*play_games("games"), add_work("earlier", "shuffle"))
    takes = (Take("data", "earlier"),)
    cluster.request(
        AddWork4("both", "training", CONFIG, depends_on=("earlier",), takes=takes, window_games=5), BY_ADMIN
    )
    item = cluster.state.work["both"]
    assert (type(item.spec), item.takes, item.window, item.origin) == (AddWork, takes, (digest_of("games"),), BY_ADMIN)


def test_the_parts_that_the_cluster_appends_are_read_back():
    cluster = LineCluster()
    file = cluster.state.artifacts[digest_of("g0")]
    recovered = replace(file, job=RECOVERED + file.job)
    assert [generated_ids.is_recovered(row) for row in (file, recovered)] == [False, True]
    assert generated_ids.read_original_job(recovered) == file.job
    assert generated_ids.read_job_of_match("a@b.1@17") == "a@b.1"
    assert generated_ids.read_ssh_tournament_run_id(generated_ids.build_ssh_tournament_item_id("run", 3)) == "run"
    assert generated_ids.shorten_training_id(CONFIG, TRAINING) == "g4-1"
    assert [generated_ids.shorten_random_id(name) for name in (f"plan-{'a' * 32}", "mine")] == ["plan-aaaaaaaa", "mine"]
    assert generated_ids.build_meeting_stem("cup", "final") == "cup/final"


@pytest.mark.parametrize("level", [REASON_CODES - 1, SUPPORTED_FEATURE_LEVEL])
def test_the_text_of_a_cancellation_matters_only_below_the_level_that_stores_codes(level):
    cluster = LineCluster(level=level)
    cluster.apply_steps(add_work("typed"), add_work("coded"), CancelWork("typed", "its test is over"))
    cancellation = CancelWork("coded", "its test is over")
    cluster.apply_steps(
        reasons.add_reason_code(cancellation, ReasonCode.TEST_ENDED) if level >= REASON_CODES else cancellation
    )
    typed_code = ReasonCode.OTHER if level >= REASON_CODES else ReasonCode.TEST_ENDED
    codes = [reasons.get_item_reason_code(cluster.state.work[name]) for name in ("typed", "coded")]
    assert codes == [typed_code, ReasonCode.TEST_ENDED]
    cluster.apply_steps(RetryWork("coded", "its test is over"))
    assert reasons.get_item_reason_code(cluster.state.work["coded"]) is ReasonCode.OTHER


@pytest.mark.parametrize("level", [REASON_CODES - 1, SUPPORTED_FEATURE_LEVEL])
@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("cancelled: not needed", ReasonCode.CANCELLED),
        ("the opponent failed to play against itself: no GPU", ReasonCode.CALIBRATION_FAILED),
        ("undecided: the opening book is exhausted", ReasonCode.BOOK_EXHAUSTED),
    ],
)
def test_a_finished_test_has_a_code_until_it_is_resumed(text, code, level):
    cluster = LineCluster(level=level)
    cluster.train("g1")
    cluster.apply_steps(StartGauntlet("gate", CONFIG, digest_of("g1"), "random"))
    cluster.apply_steps(StartPlan("plan", CONFIG, Format.FIXED, ("random", "heuristic"), 10))
    ends = (
        ConcludeGauntlet("gate", "inconclusive", Evidence("gauntlet", note=text)),
        EndPlan("plan", "abandoned", text),
    )
    cluster.apply_steps(*(reasons.add_reason_code(end, code) if level >= REASON_CODES else end for end in ends))
    for test in (cluster.state.gauntlets["gate"], cluster.state.plans["plan"]):
        assert (reasons.get_test_reason(test), reasons.get_test_reason_code(test)) == (text, code)
    cluster.apply_steps(ResumeGauntlet("gate", 2_000))
    assert reasons.get_test_reason_code(cluster.state.gauntlets["gate"]) is ReasonCode.OTHER


@pytest.mark.parametrize(
    ("text", "code"),
    [
        (STOPPING, NotReadyCode.STOPPING),
        (PREEMPTED, NotReadyCode.PREEMPTED),
        (OWNER_HOURS_PREFIX, NotReadyCode.OWNER_HOURS),
    ],
)
def test_the_code_of_a_node_lasts_until_its_facts_change(text, code):
    cluster = LineCluster()

    def report(not_ready: str, reported_code: NotReadyCode | None) -> NotReadyCode:
        beat = Beat("a", 1, build_peer_facts(not_ready=not_ready), not_ready_code=reported_code)
        cluster.apply_steps(RecordHeartbeats((beat,)), RecordHeartbeats((Beat("a", 1),)))
        return reasons.get_not_ready_code(cluster.state.peers["a"])

    assert report("any words", code) is code
    assert report("the disk is full", None) is NotReadyCode.OTHER
    assert report(text, None) is code
    assert report(text, NotReadyCode.OTHER) is NotReadyCode.OTHER
    assert report("any words", code) is code
    cluster.apply_steps(join_node("a", not_ready="the disk is full"))
    assert reasons.get_not_ready_code(cluster.state.peers["a"]) is NotReadyCode.OTHER


@pytest.mark.parametrize("order", [1, -1])
def test_a_gating_match_and_a_plan_cannot_share_an_id(order):
    cluster = LineCluster()
    cluster.train("g1")
    gating_match = StartGauntlet("test", CONFIG, digest_of("g1"), "random")
    plan = StartPlan("test", CONFIG, Format.FIXED, ("random", "heuristic"), 2)
    first, second = (gating_match, plan)[::order]
    cluster.request(first)
    cluster.assert_refused(second, Code.CONFLICT, "test")


@pytest.mark.parametrize(("origin", "may_skip"), [(BY_USER, False), (BY_ADMIN, True)])
def test_the_model_of_a_submit_token_must_play_a_gating_match(origin, may_skip):
    cluster = LineCluster()
    cluster.request(add_work("mine", "training"), origin)
    cluster.finish_training("mine", "manual")
    assert may_skip_gating_match(cluster.state, digest_of("manual")) == may_skip


@pytest.mark.parametrize(
    ("name", "is_reserved"),
    [
        (generated_ids.build_unique_name(generated_ids.AFTER_TRAINING, CONFIG), True),
        ("training", False),
        (f"my-training/{CONFIG}", False),
    ],
)
def test_only_the_unique_names_that_controllers_use_are_reserved(name, is_reserved):
    assert generated_ids.is_unique_name_of_pipeline(name) == is_reserved


def test_the_rounds_of_a_population_and_their_checks_have_distinct_ids():
    builders = generated_ids.build_population_round_id, generated_ids.build_population_check_id
    assert len({build("hex.rates", number) for build in builders for number in (1, 2)}) == 4

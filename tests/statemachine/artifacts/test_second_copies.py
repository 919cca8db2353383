"""With one voter, a permanent follower holds the second copy of models, training states and code."""

from __future__ import annotations

import pytest

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.operations.artifacts.replication import build_sync_status
from statemachine.artifacts.last_copies import COPY_MS
from statemachine.artifacts.replication import FALLBACK_FOR, plan_copies
from statemachine.artifacts.second_copies import ESSENTIAL_CANDIDATES, SecondCopies
from statemachine.artifacts.shortfall import measure_shortfall
from statemachine.commands.artifacts import AddHolder, RegisterArtifact, ReleaseHolder, ReportCorruptCopy
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.jobs import StartOutputUpload
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import DrainPeer, LeavePeer, RemovePeer
from statemachine.errors import Code
from statemachine.feature_levels import SECOND_COPIES_ON_FOLLOWERS, SUPPORTED_FEATURE_LEVEL
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.peers import PREEMPTED
from statemachine.settings import Artifacts, Machine, Rented
from statemachine.settings.autoscaling import Rental, Rentals
from statemachine.types import Evidence, Input, Output
from statemachine.work.project_versions import PROJECT
from tests.support import state_machine as steps
from tests.support.copy_plans import join_voter, list_planned_targets, make_planned_copies
from tests.support.state_machine import CONFIG, StateMachineCluster, change_setting, digest_of, given, join_node
from tests.support.training_lines import LineCluster, digest_of_state

FORMER, CHAMPION, HEAD = map(digest_of, "012")
ESSENTIAL = {CHAMPION, HEAD, digest_of("state 1"), digest_of("state 2")}


def promote(model: str, previous: str = "") -> PromoteModel:
    return PromoteModel(CONFIG, model, previous, Evidence("operator", note="stronger"))


def train_on_the_voter(*more_steps, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Return a cluster whose voter has a former champion, and a champion and a head with their states."""
    cluster = given(steps.define_template(state=True), steps.define_game_config(), join_voter("a"), level=level)
    cluster.apply_steps(*steps.produce_models(steps.add_work("initial", "initial"), "0"), promote(FORMER))
    inputs = (Input("init", FORMER),)
    for name in "12":
        item = steps.add_work(f"training-{name}", "training", inputs=inputs)
        training_state = Output("state", digest_of(f"state {name}"), 1_000, TRAINING_STATE)
        cluster.apply_steps(
            add_item_origin(item, build_pipeline_origin(Purpose.TRAINING)),
            steps.assign_work(item.work, "a"),
            steps.complete_job(item.work, counts={}, outputs=(steps.model_file(name), training_state)),
        )
        inputs = (Input("init", digest_of(name)), Input("state", training_state.digest))
    cluster.apply_steps(promote(CHAMPION, FORMER), *more_steps)
    return cluster


def count_alerted_files(cluster: StateMachineCluster) -> int:
    return sum(alert.count for alert in find_state_alerts(cluster.state) if alert.kind == "under_replicated_models")


@pytest.mark.parametrize("lost_node", "abc")
def test_losing_any_machine_loses_no_model_state_or_code(lost_node):
    code = RegisterArtifact(digest_of("code"), 10, PROJECT, "", "a")
    imported = RegisterArtifact(digest_of("imported"), 10, "model", CONFIG, "b")
    cluster = make_planned_copies(train_on_the_voter(join_node("b"), join_node("c"), code, imported))
    assert {len(row.holders) for row in cluster.state.artifacts.values()} == {2}
    cluster.apply_steps(LeavePeer(lost_node, 1))
    make_planned_copies(cluster)
    assert all({*"abc"} - {lost_node} <= set(row.holders) for row in cluster.state.artifacts.values())


@pytest.mark.parametrize("obstacle", ["the job gave up", "the other machine is down", ""])
def test_a_known_obstacle_is_reported_however_new_the_model_is(obstacle):
    cluster = given(steps.define_template(), steps.define_game_config(), join_voter("a"), join_node("b"))
    if obstacle != "the job gave up":
        cluster.advance_time(COPY_MS, beating="a" if obstacle else "ab")
    cluster.apply_steps(steps.add_work("w", "initial"), steps.assign_work("w", "a"))
    if obstacle == "the job gave up":
        cluster.apply_steps(StartOutputUpload("w.1", cluster.job("w").fence, FORMER, 1_000, "b"))
    cluster.apply_steps(steps.complete_job("w", outputs=(steps.model_file("0"),)))
    assert count_alerted_files(cluster) == bool(obstacle)
    cluster.apply_steps(join_node("c"), AddHolder(FORMER, "c"))
    assert count_alerted_files(cluster) == 0


def test_a_follower_releases_only_the_files_that_training_does_not_need():
    cluster = make_planned_copies(train_on_the_voter(join_node("b")))
    cluster.apply(*(ReleaseHolder(digest, node) for digest in cluster.state.artifacts for node in "ab"))
    assert cluster.state.index.digests_by_holder == {"a": {FORMER, *ESSENTIAL}, "b": ESSENTIAL}


def test_only_a_valid_copy_on_a_live_permanent_holder_replaces_the_second_copy():
    rent = change_setting("machine/c", Machine(rented=Rented("small", 5, 1)))
    rent_without_entry = change_setting("rentals", Rentals({"c": Rental("small", 5, 1, gone=True)}))
    losses = LeavePeer("c", 1), ReportCorruptCopy(HEAD, "c", "a"), ReleaseHolder(HEAD, "c")
    holders = join_node("b"), join_node("c"), AddHolder(HEAD, "b"), AddHolder(HEAD, "c")
    for harm in (rent, rent_without_entry, *losses):
        cluster = train_on_the_voter(*holders, harm)
        cluster.assert_refused(ReleaseHolder(HEAD, "b"), Code.CONFLICT)
        assert cluster.apply_steps(AddHolder(HEAD, "store:bucket"), ReleaseHolder(HEAD, "b")) is True


@pytest.mark.parametrize(
    ("copies", "level"),
    [(0, SUPPORTED_FEATURE_LEVEL), (1, SUPPORTED_FEATURE_LEVEL), (2, SECOND_COPIES_ON_FOLLOWERS - 1)],
)
def test_a_lower_setting_or_level_asks_for_no_second_copy(copies, level):
    setting = change_setting("artifacts", Artifacts(copies={"model": copies}))
    cluster = train_on_the_voter(join_node("b"), setting, level=level)
    assert list_planned_targets(cluster) == []
    assert cluster.apply_steps(AddHolder(HEAD, "b"), ReleaseHolder(HEAD, "b")) is True


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ({}, {FORMER, *ESSENTIAL}),
        ({"store_bytes": 1_100}, ESSENTIAL),
        ({"store_bytes": 999}, set()),
        ({"not_ready": "low disk"}, set()),
        ({"not_ready": f"{PREEMPTED}: soon"}, set()),
    ],
)
def test_a_follower_makes_room_only_for_essential_files(facts, expected):
    state = train_on_the_voter(join_node("b", **facts)).state
    assert {copy.digest for copy in plan_copies(state).copies} == expected
    # A machine that is being reclaimed is not permanent.
    is_permanent = not facts.get("not_ready", "").startswith(PREEMPTED)
    assert set(measure_shortfall(state).digests) == (expected | ESSENTIAL if is_permanent else set())


def test_a_follower_stands_in_for_a_full_storage_node():
    cluster = train_on_the_voter(join_voter("full", store_bytes=10), join_node("b"))
    assert set(list_planned_targets(cluster)) == {"full", "b"}
    assert set(list_planned_targets(train_on_the_voter(join_voter("empty"), join_node("b")))) == {"empty"}


def test_drained_followers_are_tried_in_turn_if_the_copy_does_not_arrive():
    rules = change_setting("artifacts", Artifacts(collect_ms=1_000))
    cluster = train_on_the_voter(*map(join_node, "bcd"), DrainPeer("b", True), DrainPeer("c", True), rules)
    plans = [plan_copies(cluster.advance_time(FALLBACK_FOR * 1_000).state) for _ in range(2)]
    assert {copy.target for plan in plans for copy in plan.copies} == {"d"}
    assert {copy.target for plan in plans for copy in plan.fallbacks if copy.digest == HEAD} == {"b", "c"}


def test_the_files_of_a_finished_branch_are_not_essential():
    branch, model = f"{CONFIG}.fork", digest_of("model of the branch")
    start = StartBranches((BranchSpec(branch, CONFIG, "fork"),))
    cluster = train_on_the_voter(start, RegisterArtifact(model, 10, "model", branch, "a"))
    assert model in SecondCopies(cluster.state).essential_digests
    cluster.apply_steps(EndBranch(branch, "cancelled", "enough"))
    assert SecondCopies(cluster.state).essential_digests == ESSENTIAL


def test_a_single_copy_raises_an_alert_only_if_another_permanent_machine_exists():
    cluster = train_on_the_voter(join_node("b"))
    assert count_alerted_files(cluster) == 0
    assert count_alerted_files(cluster.advance_time(COPY_MS, beating="ab")) == len(ESSENTIAL)
    assert count_alerted_files(make_planned_copies(cluster)) == 0
    cluster.apply_steps(LeavePeer("b", 1))
    assert count_alerted_files(cluster) == len(ESSENTIAL)
    status = build_sync_status(cluster.state, measure_shortfall(cluster.state), 0, "a", None)
    assert (status.state, status.missing_copies, len(status.failures)) == ("SYNCING", len(ESSENTIAL), 1)
    cluster.apply_steps(RemovePeer("b"))
    assert count_alerted_files(cluster) == 0
    assert measure_shortfall(cluster.state).digests == []


def test_only_the_newest_candidates_are_essential() -> None:
    cluster = LineCluster(keeps_state=False)
    names = [f"g{number}" for number in range(1, ESSENTIAL_CANDIDATES + 4)]
    cluster.train(*names)
    expected_names = ("g0", *names[-ESSENTIAL_CANDIDATES:])
    assert SecondCopies(cluster.state).essential_digests == set(map(digest_of, expected_names))


def test_the_state_of_a_head_that_has_lost_its_test_is_essential() -> None:
    cluster = LineCluster()
    cluster.train("g1")
    test = cluster.play_gating_games("g1", wins=20, losses=30)
    evidence = Evidence("gauntlet", test, games=100, groups=50, llr_milli=-9, lower_milli=-3)
    cluster.apply_steps(ConcludeGauntlet(test, "rejected", evidence))
    assert cluster.status("g1") == "rejected"
    assert SecondCopies(cluster.state).essential_digests == {digest_of("g0"), digest_of("g1"), digest_of_state("g1")}

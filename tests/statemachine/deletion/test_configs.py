"""The deletion of a config: its guards, its confirmation, and what remains afterwards."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from ringrift_cluster.controllers.work_items import build_initial_series, build_training_series, choose_next_item_name
from statemachine.commands.artifacts import AddGames, RegisterArtifact, RemoveArtifacts
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.commands.deletions import DeleteResource, PurgeConfig
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import KeepModel, PromoteModel
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.orphans import Origin, RegisterOrphan, RegisterOrphan2, ReportOrphanedStates
from statemachine.commands.plans import EndPlan, RecordPlanGames, StartPlan
from statemachine.commands.populations import StartPopulation
from statemachine.commands.searches import EndSearch, StartSearch
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.deletion.plans import CONFIRMATION_TTL_MS
from statemachine.deletion.resources import plan_deletion
from statemachine.errors import Code
from statemachine.models.training_states import explain_if_newer_states_may_exist
from statemachine.nodes.rental_use import time_since_useful_job_ms
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings import Rental, Rented, Retention
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Dimension, Evidence, Format, Input, Output, VoterInfo
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.deletions import confirm_deletion, delete, list_rows_that_mention
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_game_config,
    define_project,
    define_template,
    digest_of,
    fail_job,
    games_file,
    given,
    join_node,
    model_file,
    participant,
    play_games,
    produce_models,
    run_work,
    start_job,
)

RESOURCE, OTHER = f"config/{CONFIG}", "other"
DELETE = delete(RESOURCE, stop=True)
CHAMPION, GAMES = digest_of("champion"), digest_of(f"selfplay-{CONFIG}-1")
BRANCH = BranchSpec(f"{CONFIG}.slow", CONFIG, "slow")
MEMBERS = tuple(BranchSpec(f"{CONFIG}.p-{number}", CONFIG, "p", {"weight": "5"}) for number in (1, 2))
BASELINES = ("heuristic", "random")
RESULT = build_pair_result(*BASELINES, wins=1)
SPACE = (Dimension("x", "0", "1"),)
SEARCH = StartSearch("tune", SPACE, add_work("w", "search"), "loss")
SEARCH_OF_CLIENT = StartSearch("external", SPACE)


@pytest.fixture
def cluster() -> StateMachineCluster:
    """A cluster with a config that has a champion, a candidate, games and a match."""
    return given(
        join_node("a"),
        define_template(),
        define_game_config(),
        *produce_models(add_work(f"initial-{CONFIG}-0", "initial"), "champion"),
        PromoteModel(CONFIG, CHAMPION, "", Evidence("initial")),
        *play_games(f"selfplay-{CONFIG}-1", model="champion"),
        *produce_models(add_work(f"training-{CONFIG}-g1-0", "training", inputs=(Input("init", CHAMPION),)), "second"),
        RecordMatch("m1", CONFIG, RESULT, "a"),
    )


def assert_is_gone(cluster: StateMachineCluster, name: str = CONFIG) -> None:
    assert list_rows_that_mention(cluster.state, name) == []
    assert name not in cluster.state.paused_configs
    check_rows(cluster.state)
    check_indexes(cluster.state)


def test_deletion_removes_every_row_of_a_running_config_and_no_other(cluster):
    cluster.apply_steps(define_game_config(OTHER), *play_games("others", config=OTHER))
    other_rows = list_rows_that_mention(cluster.state, OTHER)
    running, audit = f"selfplay-{CONFIG}-2", {"audited": "m1"}
    cluster.apply_steps(
        PauseConfig(CONFIG),
        ResumeConfig(CONFIG),
        StartGauntlet("gate", CONFIG, digest_of("second"), participant("champion")),
        *run_work(
            add_work("gate-0", "evaluation", gauntlet="gate"),
            match=build_pair_result(participant("second"), participant("champion"), wins=1),
        ),
        *run_work(add_work("audit/1", "evaluation", params=audit), match=RESULT),
        RecordMatch("without-node", CONFIG, RESULT),
        add_work(running),
        assign_work(running, "a"),
        start_job(running),
    )
    late_report = complete_job(running, outputs=(games_file("late", 5),))(cluster)
    contents = cluster.apply_steps(DELETE)["contents"]
    assert (contents["models"], contents["games"], contents["active_jobs"], contents["files"]) == (2, 10, 1, 3)
    cluster.assert_refused(late_report, Code.NOT_FOUND)
    assert_is_gone(cluster)
    assert list_rows_that_mention(cluster.state, OTHER) == other_rows
    assert cluster.copy_via_snapshot().state.tombstones == cluster.state.tombstones


def test_deletion_removes_former_champions(cluster):
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("second"), CHAMPION, Evidence("operator", note="better")))
    assert cluster.apply_steps(DELETE)["contents"]["models"] == 2
    assert_is_gone(cluster)


def test_a_running_config_is_deleted_only_with_stop(cluster):
    cluster.assert_refused(delete(RESOURCE), Code.CONFLICT, "--stop")
    item = f"selfplay-{CONFIG}-2"
    cluster.apply_steps(add_work(item), assign_work(item, "a"), add_work(f"selfplay-{CONFIG}-3"), PauseConfig(CONFIG))
    cluster.assert_refused(delete(RESOURCE), Code.CONFLICT, "--stop")
    cluster.apply_steps(complete_job(item), delete(RESOURCE))
    assert_is_gone(cluster)


@pytest.mark.parametrize(
    ("steps", "kind", "command", "remedies"),
    [
        (
            [StartBranches((BRANCH,))],
            "branch",
            f"branch cancel {CONFIG} slow",
            [EndBranch(BRANCH.branch, "failed", "x")],
        ),
        (
            [StartPopulation(MEMBERS, {"weight": "1..9"}, 9, 1)],
            "population",
            f"branch cancel {CONFIG} p",
            [EndBranch(member.branch, "cancelled", "x") for member in MEMBERS],
        ),
        (
            [SEARCH, add_work("search/tune/1/0", "search"), add_work("search/tune/1/ask", "search", config="")],
            "search",
            "search cancel tune",
            [EndSearch("tune", "cancelled", "x")],
        ),
        (
            [StartPlan("ab", CONFIG, Format.FIXED, BASELINES, 100)],
            "test",
            "tests cancel ab",
            [EndPlan("ab", "cancelled")],
        ),
        (
            [StartPlan("cup", CONFIG, Format.ROUND_ROBIN, BASELINES, 100), RecordPlanGames("m2", "cup", "1", RESULT)],
            "test",
            "tournament cancel cup",
            [EndPlan("cup", "cancelled", games=2)],
        ),
        ([add_work("mine")], "item", "jobs cancel mine", [CancelWork("mine")]),
        ([KeepModel(CHAMPION, True)], "pin", f"models unpin {CONFIG} g0", [KeepModel(CHAMPION, False)]),
        (
            produce_models(add_work("transfer", "training", OTHER, inputs=(Input("init", CHAMPION),)), "child"),
            "config",
            f"configs delete {OTHER}",
            [delete(f"config/{OTHER}")],
        ),
    ],
)
def test_an_obstacle_prevents_the_deletion_until_it_is_removed(cluster, steps, kind, command, remedies):
    confirmed_earlier = DELETE(cluster)
    cluster.apply_steps(*steps)
    plan = plan_deletion(cluster.state, RESOURCE, stop=True)
    assert [(one.kind, one.command) for one in plan.obstacles] == [(kind, f"ringrift-node {command}")]
    assert plan.confirmation == ""
    cluster.assert_refused(DELETE, Code.CONFLICT, command)
    cluster.assert_refused(confirmed_earlier, Code.CONFLICT, command)
    cluster.apply_steps(*remedies, DELETE)
    assert_is_gone(cluster)
    assert cluster.state.work == {}


def test_an_item_of_another_config_that_waits_for_this_one_is_an_obstacle(cluster):
    cluster.apply_steps(
        add_work("first", config=OTHER),
        add_work("second", config=OTHER, depends_on=("first",)),
        add_work("waits", config=OTHER, depends_on=(f"selfplay-{CONFIG}-1",)),
    )
    cluster.assert_refused(DELETE, Code.CONFLICT, "jobs cancel waits")
    cluster.apply_steps(CancelWork("waits"), DELETE)
    check_indexes(cluster.state)


def test_the_error_counts_the_obstacles_that_it_omits(cluster):
    cluster.apply_steps(*(add_work(f"mine-{letter}") for letter in "abcdefghij"))
    cluster.assert_refused(DELETE, Code.CONFLICT, "mine-a", 7)


def test_configs_that_were_trained_from_each_other_can_be_deleted(cluster):
    cluster.apply_steps(
        *produce_models(add_work("there", "training", OTHER, inputs=(Input("init", CHAMPION),)), "child"),
        *produce_models(add_work("back", "training", inputs=(Input("init", digest_of("child")),)), "grandchild"),
        DELETE,
    )
    assert list(cluster.state.models) == [digest_of("child")]


@pytest.mark.parametrize(
    ("resource", "code"),
    [
        ("config/missing", Code.NOT_FOUND),
        (f"config/{BRANCH.branch}", Code.INVALID),
        ("config/", Code.INVALID),
        ("timing", Code.INVALID),
    ],
)
def test_only_an_existing_config_can_be_deleted(cluster, resource, code):
    cluster.apply_steps(StartBranches((BRANCH,)))
    cluster.assert_refused(DeleteResource(resource, "1-a"), code)


@pytest.mark.parametrize("confirmation", ["", "yes", "1000-0", "²-0", "9" * 200])
def test_a_wrong_confirmation_is_refused(cluster, confirmation):
    cluster.assert_refused(DeleteResource(RESOURCE, confirmation, stop=True), Code.CONFLICT)


@pytest.mark.parametrize(
    "steps",
    [
        [RegisterArtifact(digest_of("upload"), 5, "model", CONFIG, "a")],
        [AddGames(digest_of("upload"), 5, CONFIG, "a", 9, "old.db")],
        play_games("mine"),
        [StartBranches((BRANCH,)), EndBranch(BRANCH.branch, "completed", "x")],
        [StartPlan("ab", CONFIG, Format.FIXED, BASELINES, 100), EndPlan("ab", "cancelled")],
        [SEARCH, EndSearch("tune", "cancelled", "x")],
        [PauseConfig(CONFIG), ResumeConfig(CONFIG)],
        [replace(define_game_config(), value=define_game_config().value.replace('"weight":10', '"weight":5'))],
    ],
)
def test_a_confirmation_does_not_cover_later_changes_by_users(cluster, steps):
    command = DELETE(cluster)
    cluster.apply_steps(*steps)
    cluster.assert_refused(command, Code.CONFLICT)


def test_a_confirmation_covers_only_its_own_config_and_only_once():
    cluster = given(define_game_config(), define_game_config(OTHER))
    command = DELETE(cluster)
    cluster.assert_refused(replace(command, resource=f"config/{OTHER}"), Code.CONFLICT)
    cluster.apply_steps(command, define_game_config())
    cluster.assert_refused(command, Code.CONFLICT)


def test_a_confirmation_covers_the_output_of_the_pipeline_until_it_expires(cluster):
    command = DELETE(cluster)
    cluster.apply_steps(*play_games(f"selfplay-{CONFIG}-2"))
    cluster.advance_time(CONFIRMATION_TTL_MS)
    cluster.copy_via_snapshot().apply_steps(command)
    cluster.advance_time(1).assert_refused(command, Code.CONFLICT)


@pytest.mark.parametrize(
    "steps",
    [
        [add_work("reads", config=OTHER, inputs=(Input("data", GAMES),))],
        run_work(add_work("same", config=OTHER), outputs=(games_file(f"selfplay-{CONFIG}-1", 10),)),
        [define_project(ProjectVersion(GAMES))],
        [StartSearch("tune", SPACE, add_work("w", "search", OTHER, inputs=(Input("data", GAMES),)), "loss")],
    ],
)
def test_a_file_that_is_referenced_elsewhere_is_kept(cluster, steps):
    cluster.apply_steps(*steps, SEARCH_OF_CLIENT, replace(SEARCH, search="own"), EndSearch("own", "cancelled", "x"))
    assert cluster.apply_steps(DELETE)["contents"]["kept_files"] == 1
    assert [(file.digest, file.config, file.holders) for file in cluster.state.artifacts.values()] == [
        (GAMES, "", ("a",))
    ]
    assert expire_artifacts(cluster.state) == []
    check_indexes(cluster.state)


def test_a_kept_output_of_the_pipeline_becomes_an_upload(cluster):
    origin = build_pipeline_origin(Purpose.TRAINING, group=f"training-{CONFIG}-g9-0")
    training = add_item_origin(add_work(origin.group, "training"), origin)
    cluster.apply_steps(*produce_models(training, "kept"))
    cluster.apply_steps(add_work("reader", "report", "", inputs=(Input("model", digest_of("kept")),)), DELETE)
    assert cluster.state.artifacts[digest_of("kept")].origin == RowOrigin(Creator.PIPELINE, Purpose.IMPORT)


def test_the_training_state_of_another_config_is_kept_after_its_job_has_expired(cluster):
    shared_state = Output("state", digest_of("state"), 5, TRAINING_STATE)
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)))
    for config in (CONFIG, OTHER):
        item = add_work(f"training-{config}-g2-0", "training", config)
        cluster.apply_steps(*run_work(item, counts={}, outputs=(model_file(config), shared_state)))
    assert not cluster.advance_time(62_000).state.jobs
    cluster.apply_steps(DELETE)
    assert cluster.state.models[digest_of(OTHER)].state in cluster.state.artifacts


def test_the_matches_of_another_config_remain_in_their_test(cluster):
    cluster.apply_steps(
        StartPlan("cup", OTHER, Format.FIXED, BASELINES, 100),
        RecordPlanGames("m2", "cup", "1", RESULT),
        *run_work(add_work("mixed-1", "evaluation", gauntlet="cup", params={"meeting": "1"}), match=RESULT),
        *run_work(add_work("mixed-2", "evaluation", gauntlet="cup", params={"meeting": "1"}), match=RESULT),
    )
    assert len(cluster.state.index.test_matches["cup"]) == 3
    cluster.apply_steps(DELETE)
    assert list(cluster.state.index.test_matches["cup"]) == ["m2"]
    assert_is_gone(cluster)


def test_a_name_that_only_a_one_off_item_used_can_be_deleted_and_used_again():
    cluster = given(join_node("a"))
    for _ in range(2):
        cluster.apply_steps(
            add_work("hello-1"), RegisterArtifact(GAMES, 5, "games", CONFIG, "a"), assign_work("hello-1", "a")
        )
        cluster.apply_steps(complete_job("hello-1"), delete(RESOURCE))
        assert_is_gone(cluster)
    assert cluster.state.tombstones[RESOURCE].games == 20


@pytest.mark.parametrize(
    "command",
    [
        add_work(f"selfplay-{CONFIG}-9"),
        add_work(f"training-{CONFIG}-g2-0-shuffle", "shuffle"),
        add_work("gate-1", "evaluation", gauntlet="gate"),
        RegisterArtifact(digest_of("late"), 5, "model", CONFIG, "a"),
        RegisterOrphan(digest_of("late"), 5, "games", ("a",), CONFIG),
        replace(define_game_config(), by="bootstrap", expected_version=0),
    ],
)
def test_late_and_automatic_commands_do_not_bring_a_config_back(cluster, command):
    cluster.apply_steps(DELETE)
    cluster.assert_refused(command, Code.CONFLICT, CONFIG)


def test_a_new_config_of_the_same_name_starts_from_nothing_with_new_item_ids(cluster):
    used_ids = set(cluster.state.work)
    for _ in range(2):
        cluster.apply_steps(DELETE, define_game_config())
        assert list_rows_that_mention(cluster.state, CONFIG) == [f"settings {RESOURCE}"]
        for work_type, build_series in (("initial", build_initial_series), ("training", build_training_series)):
            series = build_series(cluster.state, CONFIG)
            name = choose_next_item_name(cluster.state, series)
            assert name not in used_ids
            used_ids.add(name)
            cluster.apply_steps(add_work(name, work_type))
            assert choose_next_item_name(cluster.state, series).work == name


def test_only_orphans_from_after_the_deletion_are_registered(cluster):
    def build_orphan(seq: int) -> RegisterOrphan2:
        return RegisterOrphan2(digest_of(f"orphan {seq}"), 5, "model", ("a",), CONFIG, origin=Origin(seq))

    cluster.apply_steps(ReportOrphanedStates("a", (CONFIG,)), DELETE, define_game_config())
    assert explain_if_newer_states_may_exist(cluster.state, CONFIG) is None
    deleted_seq = cluster.state.tombstones[RESOURCE].seq
    cluster.assert_refused(build_orphan(deleted_seq + 9), Code.CONFLICT)
    cluster.machine.begin_new_cluster("restored", VoterInfo("a", "a:1"), "test")
    cluster.assert_refused(build_orphan(deleted_seq - 1), Code.CONFLICT)
    cluster.apply_steps(build_orphan(deleted_seq + 9))


def test_a_large_config_is_deleted_in_batches_while_its_name_is_reserved(cluster, monkeypatch):
    monkeypatch.setattr("statemachine.deletion.config_rows.PURGE_BATCH_ROWS", 1)
    failed, last_games = f"selfplay-{CONFIG}-4", digest_of(f"selfplay-{CONFIG}-3")
    cluster.apply_steps(
        *play_games(f"selfplay-{CONFIG}-2"),
        *play_games(f"selfplay-{CONFIG}-3"),
        add_work(failed, max_attempts=1),
        assign_work(failed, "a"),
        start_job(failed),
        fail_job(failed),
    )
    assert cluster.apply_steps(DELETE)["is_purging"]
    for command in (define_game_config(), add_work("mine"), RetryWork(failed)):
        cluster.assert_refused(command, Code.CONFLICT, CONFIG)
    cluster.assert_refused(DeleteResource(RESOURCE, "1-a"), Code.NOT_FOUND)
    cluster.apply_steps(add_work("reads", config=OTHER, inputs=(Input("data", last_games),)))
    while commands := expire_artifacts(cluster.state):
        check_rows(cluster.state)
        cluster = cluster.copy_via_snapshot()
        cluster.apply_steps(*commands)
    check_indexes(cluster.state)
    assert list(cluster.state.work) == ["reads"]
    assert [(file.digest, file.config) for file in cluster.state.artifacts.values()] == [(last_games, "")]


def test_no_upload_is_accepted_that_the_purge_would_delete(cluster, monkeypatch):
    monkeypatch.setattr("statemachine.deletion.config_rows.PURGE_BATCH_ROWS", 1)
    removed, remaining = digest_of("import 1"), digest_of("import 2")
    cluster.apply_steps(*(AddGames(digest, 5, CONFIG, "a", 9, "old.db") for digest in (removed, remaining)), DELETE)
    cluster.assert_refused(RegisterArtifact(remaining, 5, "games", "", "a"), Code.CONFLICT, CONFIG)
    # The removal of imported games writes the config's totals again.
    cluster.apply_steps(RemoveArtifacts("x", (removed,)))
    cluster.assert_refused(RegisterArtifact(digest_of("new"), 5, "model", CONFIG, "a"), Code.CONFLICT, CONFIG)


def test_purging_leaves_a_config_that_exists_again(cluster):
    cluster.apply_steps(confirm_deletion(cluster.state, RESOURCE, stop=True), define_game_config(), *play_games("new"))
    assert cluster.apply_steps(PurgeConfig(CONFIG)) is False
    assert list(cluster.state.work) == ["new"]


def test_a_rented_machine_does_not_appear_unused_because_its_jobs_were_deleted(cluster):
    node, item = "rented-1", f"selfplay-{CONFIG}-2"
    cluster.apply_steps(join_node(node), add_work(item), assign_work(item, node), complete_job(item))
    cluster.advance_time(500)
    for _ in range(2):
        cluster.apply_steps(DELETE, define_game_config())
        assert time_since_useful_job_ms(cluster.state, node, Rented("small"), Rental("small", 1, 0)) == 500

"""The training controller: choice of games and initial model, and that no training job waits indefinitely."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from ringrift_cluster.controllers.training.train import compute_scheduled_training_params, queue_training
from ringrift_cluster.controllers.work_items import RETRY_AFTER_MS
from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands import Command, encode_command, explain_invalid_command
from statemachine.commands.artifacts import AddGames, AddHolder, DropHolder, RegisterArtifact
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import PromoteModel, RefuseModel, RollbackModel
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork, AddWork2, CancelWork
from statemachine.conditions import Wait
from statemachine.feature_levels import STRICT_DEPENDENCIES, SUPPORTED_FEATURE_LEVEL
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.artifacts import STORE
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.types import Evidence, Input
from statemachine.work.window_size import compute_window_size_in_games
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    games_file,
    given,
    join_node,
    model_file,
    participant,
    run_work,
    start_job,
    train_candidate,
)

GAMES = 600


def moved(name: str, to: str) -> list[Command]:
    """Return commands that move an existing file so that only the holder `to` stores it."""
    return [DropHolder(digest_of(name), "trainer"), AddHolder(digest_of(name), to)]


def played(*shards: tuple[str, str], level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Build a cluster with the champion `m` on node `a`, and files of 600 games, each stored on the node that produced
    it.
    """
    cluster = given(define_template(), define_game_config(), join_node("a"), join_node("b"), level=level)
    cluster.apply_steps(*train_candidate("m"), *moved("m", "a"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial")))
    for name, holder in shards:
        games = complete_job(name, GAMES, outputs=(games_file(name, GAMES),))
        cluster.apply_steps(add_work(name), claim_work(f"claim-{name}", holder, work_types=("selfplay",)), games)
    return cluster


def train_for_pipeline(cluster: StateMachineCluster, name: str, node: str = "a") -> None:
    """Add a candidate that was trained from `m`, and enough games for training to continue before its verdict."""
    config = cluster.state.configs()[CONFIG]
    training = replace(config.training, max_candidates=9)
    item = add_work(f"train-{name}", "training", inputs=(Input("init", digest_of("m")),))
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(config, training=training)),
        add_item_origin(item, build_pipeline_origin(Purpose.TRAINING)),
        assign_work(item.work, node),
        complete_job(item.work, counts={}, outputs=(model_file(name),)),
        AddGames(digest_of(f"games after {name}"), 9, CONFIG, "a", 2 * GAMES),
    )


def wanted(cluster: StateMachineCluster) -> AddWork:
    (command,) = queue_training(cluster.state)
    assert isinstance(command, AddWork)
    return command


def inputs(command: AddWork) -> tuple[list[str], str]:
    """Return the input files and the initial model of a training item."""
    files = [i.digest for i in command.inputs if i.name != "init"]
    return files, next((i.digest for i in command.inputs if i.name == "init"), "")


def test_older_games_take_the_place_of_those_that_are_lost() -> None:
    cluster = played(*((f"g{n}", "a") for n in range(9)), *((f"lost{n}", "b") for n in range(4)))
    cluster.advance_time(200_000, beating=("a",))
    files, _ = inputs(wanted(cluster))
    assert files == [digest_of(f"g{n}") for n in range(9)], "the window is as full as it can be"


def test_training_resumes_from_the_newest_available_model_of_its_line() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    train_for_pipeline(cluster, "later", node="b")
    assert inputs(wanted(cluster))[1] == digest_of("later")
    cluster.advance_time(200_000, beating=("a",))
    assert inputs(wanted(cluster))[1] == digest_of("m")
    cluster.apply_steps(DropHolder(digest_of("m"), "a"))
    assert queue_training(cluster.state) == []


def test_training_waits_for_an_imported_champion_instead_of_returning_to_the_replaced_line() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    cluster.apply_steps(RegisterArtifact(digest_of("later"), 1_000, "model", CONFIG, "b"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("later"), digest_of("m"), Evidence("operator", note="by hand")))
    assert inputs(wanted(cluster))[1] == digest_of("later")
    assert find_stage_obstacle(cluster.state, CONFIG, "training").code is Wait.LEADER
    cluster.advance_time(200_000, beating=("a",))
    assert queue_training(cluster.state) == []
    assert find_stage_obstacle(cluster.state, CONFIG, "training").code is Wait.PERSON
    assert "unserved_champion" in {alarm.kind for alarm in find_state_alerts(cluster.state)}
    cluster.apply_steps(RollbackModel(CONFIG, digest_of("m"), digest_of("later"), "its file is lost"))
    assert inputs(wanted(cluster))[1] == digest_of("m")


def test_where_games_come_before_the_first_model_training_waits_for_it() -> None:
    cluster = given(define_template(), define_game_config(), join_node("a"))
    cluster.apply_steps(add_work("g"), claim_work("c", "a", work_types=("selfplay",)))
    cluster.apply_steps(complete_job("g", 5_000, outputs=(games_file("g", 5_000),)))
    assert queue_training(cluster.state) == []
    for stage in ("training", "selfplay"):
        assert find_stage_obstacle(cluster.state, CONFIG, stage).subject == "initial"
    cluster.apply_steps(RegisterArtifact(digest_of("m"), 1_000, "model", CONFIG, "a"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial")))
    assert inputs(wanted(cluster))[1] == digest_of("m")


def test_a_training_goes_on_from_a_model_that_won_too_little_to_be_promoted_but_not_from_a_weaker_one() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    for name in ("better", "worse", "unfit"):
        train_for_pipeline(cluster, name)

    def met(name: str, wins: int, losses: int) -> None:
        result = build_pair_result(participant(name), participant("m"), wins, losses)
        cluster.apply_steps(StartGauntlet(name, CONFIG, digest_of(name), participant("m")))
        cluster.apply_steps(*run_work(add_work(f"{name}-0", "evaluation", gauntlet=name), counts={}, match=result))

    cluster.apply_steps(RefuseModel(CONFIG, digest_of("unfit"), "it cannot play"))
    assert inputs(wanted(cluster))[1] == digest_of("worse"), "it has not played"
    met("worse", 40, 60)
    met("better", 53, 47)
    assert inputs(wanted(cluster))[1] == digest_of("better")
    promoted = Evidence("operator", note="by hand")
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("worse"), digest_of("m"), promoted))
    assert inputs(wanted(cluster))[1] == digest_of("worse")
    cluster.apply_steps(RollbackModel(CONFIG, digest_of("m"), digest_of("worse"), "it was weaker after all"))
    assert inputs(wanted(cluster))[1] == digest_of("m"), "the operator's promotion has abandoned the other models"


def test_a_training_does_not_go_on_from_a_candidate_that_could_not_play() -> None:
    """The file may not be a valid model, and it is not yet known whether the program is at fault."""
    cluster = played(("g0", "a"), ("g1", "a"))
    train_for_pipeline(cluster, "later")
    match = f"validation-{CONFIG}-{digest_of('later')[:16]}"
    cluster.apply_steps(add_work(match, "evaluation", max_attempts=1), assign_work(match, "a"), start_job(match))
    assert inputs(wanted(cluster))[1] == digest_of("later")
    cluster.apply_steps(fail_job(match))
    assert inputs(wanted(cluster))[1] == digest_of("m")


def test_files_that_only_an_object_store_has_are_trained_on() -> None:
    store = f"{STORE}s3"
    cluster = played(("g0", "b"), ("g1", "b"))
    cluster.apply_steps(
        *(AddHolder(digest_of(name), store) for name in ("g0", "g1", "m")), DropHolder(digest_of("m"), "a")
    )
    cluster.apply_steps(join_node("gate", labels=(store,)))
    cluster.advance_time(200_000, beating=("gate",))
    assert inputs(wanted(cluster)) == ([digest_of("g0"), digest_of("g1")], digest_of("m"))


def test_a_training_whose_files_are_gone_makes_room_for_one_with_others() -> None:
    cluster = played(("g0", "a"), ("g1", "a"), ("lost", "b"))
    cluster.apply_steps(waiting := wanted(cluster))
    cluster.advance_time(cluster.state.timing.suspect_after_ms - 2_000, beating=("a",))
    assert queue_training(cluster.state) == [], "the node may come back"
    cluster.advance_time(2_000, beating=("a",))
    (command,) = queue_training(cluster.state)
    assert isinstance(command, CancelWork)
    assert command.work == waiting.work
    cluster.apply_steps(command)
    assert inputs(wanted(cluster))[0] == [digest_of("g0"), digest_of("g1")]


def test_a_stage_reports_missing_files_for_as_long_as_they_are_missing() -> None:
    cluster = played(("g0", "b"), ("g1", "b"))
    cluster.apply_steps(wanted(cluster))
    cluster.advance_time(cluster.state.timing.dead_after_ms, beating=("a",))
    cluster.apply_steps(*queue_training(cluster.state))
    for _ in range(2):
        assert queue_training(cluster.state) == []
        assert find_stage_obstacle(cluster.state, CONFIG, "training").subject == "selfplay"
        cluster.advance_time(2 * RETRY_AFTER_MS, beating=("a",))


def test_user_items_and_items_with_files_in_a_store_are_not_cancelled() -> None:
    store = f"{STORE}s3"
    cluster = played(("g0", "a"), ("g1", "b"))
    cluster.apply_steps(AddHolder(digest_of("g1"), store), join_node("gate", labels=(store,)))
    cluster.apply_steps(wanted(cluster))
    cluster.advance_time(cluster.state.timing.dead_after_ms, beating=("a", "gate"))
    assert queue_training(cluster.state) == []
    mine = played(("g0", "a"), ("g1", "b"))
    theirs = wanted(mine)
    mine.apply_steps(add_work("mine", "training", inputs=theirs.inputs, unique=theirs.unique))
    mine.advance_time(cluster.state.timing.dead_after_ms, beating=("a",))
    assert queue_training(mine.state) == []


def test_a_file_whose_holder_was_forgotten_is_given_up_at_once() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    cluster.apply_steps(wanted(cluster), DropHolder(digest_of("g1"), "a"))
    (command,) = queue_training(cluster.state)
    assert isinstance(command, CancelWork)


def test_the_steps_before_a_training_are_queued_with_it_and_each_takes_what_the_one_before_made() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    config = cluster.state.configs()[CONFIG]
    steps = (Step("export", config.initial), Step("filter", config.initial))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, steps=steps)))
    export, filtering, training = queue_training(cluster.state)
    assert isinstance(export, AddWork)
    assert [i.name for i in export.inputs] == ["games-0000.npz", "games-0001.npz"]
    assert isinstance(training, AddWork2)
    assert [i.name for i in training.inputs] == ["init"]
    cluster.apply_steps(export, filtering, training)
    assert queue_training(cluster.state) == []
    for name in (export.work, f"{training.work}-filter"):
        work_type = cluster.state.work[name].spec.work_type
        made = games_file(work_type, 1)
        cluster.apply_steps(claim_work(f"c-{name}", "a", work_types=(work_type,)), complete_job(name, outputs=(made,)))
    data = {i.name: i.digest for i in cluster.state.work[training.work].spec.inputs}
    assert data == {"init": digest_of("m"), "data": digest_of("filter")}


@pytest.mark.parametrize("level", [STRICT_DEPENDENCIES - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_training_whose_export_failed_for_good_is_cancelled_with_its_reason(level: int) -> None:
    cluster = played(("g0", "a"), ("g1", "a"), level=level)
    config = cluster.state.configs()[CONFIG]
    stage = replace(config.initial, max_attempts=1)
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(config, steps=(Step("export", stage), Step("pack", stage))))
    )
    export, pack, training = queue_training(cluster.state)
    assert isinstance(export, AddWork)
    assert isinstance(training, AddWork)
    assert isinstance(pack, AddWork)
    cluster.apply_steps(
        export,
        pack,
        training,
        assign_work(export.work, "a"),
        start_job(export.work),
        fail_job(export.work, error="no games"),
    )
    # At the earlier level, the failure has left the dependents pending.
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    cluster.apply_steps(*queue_training(cluster.state))
    assert (cluster.status(training.work), cluster.status(pack.work)) == ("cancelled", "cancelled")
    reason = cluster.state.work[training.work].reason
    assert export.work in reason
    assert "no games" in reason
    assert queue_training(cluster.state) == [], "there is time to repair it"


def test_a_model_that_lost_to_an_earlier_champion_is_not_built_on() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    cluster.apply_steps(*train_candidate("late"), *moved("late", "a"), *train_candidate("lost"), *moved("lost", "a"))
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("lost"), participant("m")))
    cluster.apply_steps(add_work("g-0", "evaluation", gauntlet="g"), claim_work("g-0", work_types=("evaluation",)))
    cluster.apply_steps(complete_job("g-0", match=build_pair_result(participant("lost"), participant("m"), losses=150)))
    cluster.apply_steps(ConcludeGauntlet("g", "rejected", Evidence("gauntlet", "g", 300, 150, -3_000, -2_944, 2_944)))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("late"), digest_of("m"), Evidence("operator", note="good")))
    cluster.apply_steps(
        add_work("more"), claim_work("more", "a", work_types=("selfplay",)), complete_job("more", 2 * GAMES)
    )
    assert inputs(wanted(cluster))[1] == digest_of("late")


def test_the_window_grows_with_the_games_played_and_more_slowly_the_more_there_are() -> None:
    fixed = Training(Stage("run"), window_games=1_000)
    assert compute_window_size_in_games(fixed, 100) == compute_window_size_in_games(fixed, 10**6) == 1_000
    growing = replace(fixed, window_growth_percent=40)
    assert [compute_window_size_in_games(growing, games) for games in (500, 1_000, 1_100)] == [1_000, 1_000, 1_039]
    # KataGo's formula with c = 1,000, a = 0.65, b = 0.4.
    assert compute_window_size_in_games(growing, 100_000) == int(1_000 * (1 + 0.4 * (100**0.65 - 1) / 0.65))


def schedule_params(rules: Training, games: int, games_at_training: int = 0) -> dict[str, str]:
    config = GameConfig(Stage("run"), Selfplay(Stage("run")), rules, Gate(Stage("run")))
    return compute_scheduled_training_params(config, Totals(CONFIG, games=games, games_at_training=games_at_training))


def test_steps_scale_with_new_games_and_the_excess_is_dropped() -> None:
    rules = Training(Stage("run"), games_between=200, steps_per_thousand_games=500)
    assert [schedule_params(rules, games, 800)["steps"] for games in (1_000, 1_100, 90_000)] == ["100", "150", "400"]
    assert schedule_params(replace(rules, steps_per_thousand_games=0), 1_000) == {}


def test_parameters_hold_from_their_number_of_games_until_others_follow() -> None:
    rates = {10_000: {"learning_rate": "0.001"}, 500: {"learning_rate": "0.003", "batch_size": "64"}}
    rules = Training(Stage("run"), params_by_games=rates)
    found = [schedule_params(rules, games) for games in (499, 500, 9_999, 10_000)]
    assert found == [{}, rates[500], rates[500], {"learning_rate": "0.001", "batch_size": "64"}]


def test_selfplay_takes_the_parameters_of_its_number_of_games() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    config = cluster.state.configs()[CONFIG]
    games = cluster.state.totals[CONFIG].games
    later = {0: {"score_scale": "0.2"}, games: {"score_scale": "0.7"}, games + 1: {"score_scale": "1.0"}}
    selfplay = replace(config.selfplay, stock=1, params_by_games=later)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, selfplay=selfplay)))
    item = next(c for c in queue_selfplay(cluster.state) if isinstance(c, AddWork))
    assert item.params["score_scale"] == "0.7"


def test_the_schedule_takes_the_place_of_the_stages_parameters() -> None:
    cluster = played(("g0", "a"), ("g1", "a"))
    config = cluster.state.configs()[CONFIG]
    stage = replace(config.training.stage, params={"steps": "7", "learning_rate": "0.1", "batch_size": "64"})
    training = replace(
        config.training, stage=stage, steps_per_thousand_games=100, params_by_games={0: {"learning_rate": "0.002"}}
    )
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, training=training)))
    params = wanted(cluster).params
    assert (params["steps"], params["learning_rate"], params["batch_size"]) == ("120", "0.002", "64")


@pytest.mark.system
@pytest.mark.parametrize("steps", [(), (Step("export", Stage("run")),)])
def test_a_training_reads_its_whole_window(steps: tuple[Step, ...]) -> None:
    cluster = played()
    config = replace(cluster.state.configs()[CONFIG], steps=steps)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    digests = [digest_of(f"g{n}") for n in range(5_200)]
    cluster.apply(*(AddGames(digest, 9, CONFIG, "a", 1) for digest in digests))
    commands = queue_training(cluster.state)
    assert not any(explain_invalid_command(encode_command(command)) for command in commands)
    cluster.apply_steps(*commands)
    reads = cluster.state.work[commands[0].work].reads
    assert [digest for digest in reads if digest != digest_of("m")] == digests[-5_000:]
    assert queue_training(cluster.state) == []
    cluster.apply_steps(DropHolder(digests[-5_000], "a"))
    assert {isinstance(command, CancelWork) for command in queue_training(cluster.state)} == {True}

"""The command that an obstacle or a bottleneck displays ends the wait, when it is run as displayed."""

from __future__ import annotations

import dataclasses
import json
import re
import shlex
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import msgspec
import pytest
from msgspec.structs import replace

from executors.agent.artifacts.cluster_files import build_artifact_metadata_by_digest
from executors.agent.artifacts.orphans import build_orphaned_states_report
from executors.storage.metadata import OrphanedCopy
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED
from ringrift_cluster.controllers.training.failed_generations import is_export_failing, plan_export_retry
from ringrift_cluster.controllers.training.manual_promotions import list_withheld_candidates
from ringrift_cluster.controllers.work_items import RETRY_AFTER_MS
from ringrift_cluster.diagnostics.bottlenecks import MAX_TRAINING_WAIT_MS
from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.learning import find_learning_problems
from ringrift_cluster.monitoring.alerts.progress import find_stall
from ringrift_cluster.protocol.overview import ConfigOverview, Overview
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from statemachine.accounting.program_limits import find_size_limit
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.jobs import ReleaseJob, ReportJob
from statemachine.commands.peers import LeavePeer
from statemachine.commands.work import AddWork, CancelWork
from statemachine.feature_levels import BASE_LEVEL
from statemachine.replica import CommittedProposal
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import OPEN_WORK, WorkStatus
from statemachine.settings import Controller
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.search_depth import read_config_depth
from statemachine.state import State
from statemachine.types import Input, Needs, VoterInfo
from tests.ringrift_cluster.extensions.autoscaler.rented_site import L4
from tests.simulation.scheduling.rented_fleet import RentedFleet
from tests.simulation.scheduling.test_failing_stages import FailingFleet, build_chained_config
from tests.simulation.scheduling.throughput import ProgramCosts, ThroughputSimulation
from tests.support.extensions import collect_all_alerts
from tests.support.fleet import Fleet
from tests.support.growth import ATTEMPT, GrowingFleet
from tests.support.memory_replica import MemoryReplica
from tests.support.slow_trainers import SLOW_TRAINER_KEY, add_large_node, start_slow_gpu_trainer
from tests.support.stage_states import build_fleet_with_one_config, fail_job, fail_training_permanently, run_until_job
from tests.support.staged_pipelines import STORAGE_NODE, StatefulPipeline
from tests.support.state_machine import change_setting

KEY = "connect4_2p"
BRANCH = f"{KEY}.fork"
PACINGS = ["lockstep", "independent"]


def list_commands(text: str) -> list[str]:
    return re.findall("`ringrift-node ([^`]+)`", text)


class FleetReplica(MemoryReplica):
    """Gives the API the state machine and the clock of a simulated fleet."""

    def __init__(self, fleet: Fleet) -> None:
        super().__init__("node-0", ("node-0",), level=BASE_LEVEL)
        self.machine = fleet.machine
        self._fleet = fleet

    def commit(self, commands: Sequence[bytes]) -> CommittedProposal:
        results = self._fleet.apply_encoded(list(commands))
        return CommittedProposal(self.machine.index, 1, tuple(results))


class Operator:
    """Reads the advice about a simulated fleet from the API, and follows it on the command line."""

    def __init__(self, cli: Any, server: tuple[Services, str], fleet: Fleet, key: str = KEY) -> None:
        self._cli = cli
        self.services, self._url = server
        self.services.replica, self.services.voters = FleetReplica(fleet), {}
        self.fleet, self.state, self.key = fleet, fleet.state, key

    def run(self, command: str) -> str:
        return " ".join(self._cli(*shlex.split(command)).split())

    def follow(self, text: str, *, choice: str = "", **placeholders: str) -> str:
        """Run the commands of a text, or those that start with `choice`, and return the output of the last."""
        commands = [command for command in list_commands(text) if command.startswith(choice)]
        assert commands, text
        for command in dict.fromkeys(commands):
            output = self.run(shlex.join(placeholders.get(word, word) for word in shlex.split(command)))
        return output

    def read_overview(self) -> ConfigOverview:
        query = {"config": self.key, "stages": True}
        response = httpx.get(f"{self._url}/overview", params=query, trust_env=False, verify=False)
        return msgspec.json.decode(response.content, type=Overview).configs[0]

    def read_stage(self, name: str) -> str:
        """Return the text of a stage in `configs show`."""
        (pipeline,) = json.loads(self.run(f"configs show {self.key} --json"))["configs"]
        return next(stage["state"] for stage in pipeline["stages"] if stage["stage"] == name)

    def run_rounds(self, count: int = 10) -> None:
        for _ in range(count):
            self.fleet.run_round()

    def run_until(self, condition: Callable[[], object]) -> None:
        """Run for too short a time for the delay after a failure to end by itself."""
        deadline_ms = self.state.now_ms + RETRY_AFTER_MS // 3
        while not condition():
            assert self.state.now_ms < deadline_ms, self.read_overview()
            self.fleet.run_round()

    def count_trained_models(self) -> int:
        return sum(model.config == self.key and bool(model.parent) for model in self.state.models.values())

    def train_next_model(self) -> None:
        model_count = self.count_trained_models()
        self.run_until(lambda: self.count_trained_models() > model_count)

    def start_branch(self, changes: str = "gate.floor_games=44") -> None:
        self.run_until(lambda: KEY in self.state.index.champions)
        self.run(f"branch start {KEY} fork {changes}")
        self.key = BRANCH

    def disable_controller(self, name: str) -> None:
        self.fleet.apply(change_setting(f"controller/{name}", Controller(enabled=False)))

    def move_to_dead_node(self, *digests: str) -> None:
        self.fleet.apply(STORAGE_NODE, *(AddHolder(digest, "nas") for digest in digests), LeavePeer("nas", 1))
        self.fleet.apply(*(DropHolder(digest, name) for digest in digests for name in self.fleet.names))

    def fail_permanently(self, work: str) -> None:
        while self.state.work[work].status is not WorkStatus.FAILED:
            fail_job(self.fleet, run_until_job(self.fleet, work), "exit code 1")


Connect = Callable[..., Operator]


@pytest.fixture
def connect(cli: Any, server: tuple[Services, str]) -> Connect:
    return partial(Operator, cli, server)


@pytest.fixture(params=PACINGS)
def new_config(request: pytest.FixtureRequest, connect: Connect) -> Operator:
    return connect(build_fleet_with_one_config(KEY, request.param))


@pytest.fixture(params=[*PACINGS, "branch"])
def operator(request: pytest.FixtureRequest, connect: Connect) -> Operator:
    """The operator of a config or branch that has its first champion."""
    operator = connect(build_fleet_with_one_config(KEY, "lockstep" if request.param == "lockstep" else "independent"))
    operator.run_until(lambda: KEY in operator.state.index.champions)
    if request.param == "branch":
        # With automatic steps, the leader could replace a failed training item at once by a smaller one.
        operator.start_branch("training.stage.params.steps=100")
    return operator


@pytest.fixture
def staged(connect: Connect) -> Operator:
    """The operator of a config with a training state, and with stages before and after training."""
    fleet = StatefulPipeline(4)
    fleet.train(1)
    return connect(fleet, fleet.key)


# --- Settings ---------------------------------------------------------------------------------------------------------


@pytest.mark.system
@pytest.mark.parametrize("cause", ["pause", f"configs pause {KEY}", f"configs set {KEY} enabled=false"])
def test_a_pause(operator: Operator, cause: str) -> None:
    operator.run(cause)
    operator.follow(operator.read_stage("training"))
    operator.train_next_model()


def test_a_config_that_only_plays_tests(connect: Connect) -> None:
    operator = connect(build_fleet_with_one_config(KEY))
    operator.run_until(lambda: KEY in operator.state.index.champions)
    operator.run(f"settings change config/{KEY} evaluation_only=true enabled=false")
    operator.run_rounds()
    operator.follow(operator.read_stage("evaluation"), PLAYER="champion", OPPONENT="random")
    operator.run_until(lambda: any(plan.finished_at_ms for plan in operator.state.plans.values()))


def test_a_decline(connect: Connect) -> None:
    fleet = GrowingFleet(None)
    fleet.change_config(gate=replace(fleet.config.gate, promote="always"))
    fleet.score = lambda work: 0
    operator = connect(fleet, next(iter(fleet.state.configs())))
    operator.run_until(lambda: any(group_into_alerts(find_learning_problems(fleet.state))))
    (alert,) = group_into_alerts(find_learning_problems(fleet.state))
    operator.follow(alert.sentence)
    assert fleet.state.models[fleet.champion].generation == 0
    assert not any(group_into_alerts(find_learning_problems(fleet.state)))


@pytest.mark.parametrize("controller", ["population", "training"])
def test_a_disabled_controller(operator: Operator, controller: str) -> None:
    operator.disable_controller(controller)
    operator.run_rounds()
    operator.follow(operator.read_overview().required_action)
    operator.train_next_model()


def test_a_disabled_controller_before_the_first_champion(connect: Connect) -> None:
    operator = connect(build_fleet_with_one_config(KEY))
    operator.disable_controller("population")
    operator.run_rounds()
    advice = operator.read_overview().required_action
    assert re.findall(r"controller/\w+", advice)[0] in operator.run("settings list").split()
    operator.follow(advice)
    operator.train_next_model()


@pytest.mark.system
def test_a_limit_whose_controller_is_disabled(new_config: Operator) -> None:
    new_config.disable_controller("pause_limits")
    new_config.run(f"configs pause {KEY} --after-generations 1")
    new_config.train_next_model()
    new_config.follow(new_config.read_overview().required_action)
    new_config.run_until(lambda: KEY in new_config.state.paused_configs)
    new_config.follow(new_config.read_stage("training"))
    new_config.train_next_model()


def test_a_larger_network_whose_controller_is_disabled(connect: Connect) -> None:
    fleet = GrowingFleet()
    fleet.run_until_attempt()
    operator = connect(fleet, ATTEMPT)
    operator.disable_controller("growth")
    operator.follow(operator.read_overview().required_action)
    operator.train_next_model()


@pytest.mark.system
def test_no_stock(operator: Operator) -> None:
    operator.run(f"configs set {KEY} selfplay.stock=0")
    operator.run_rounds()
    operator.follow(operator.read_overview().required_action)
    operator.train_next_model()


def test_a_branch_that_sets_no_stock_keeps_its_other_changes(new_config: Operator) -> None:
    new_config.start_branch("selfplay.stock=0 training.stage.params.learning_rate=0.5")
    new_config.follow(new_config.read_overview().required_action, NEW_NAME="second")
    new_config.key = f"{KEY}.second"
    new_config.train_next_model()
    assert new_config.state.config(new_config.key).training.stage.params["learning_rate"] == "0.5"


@pytest.mark.parametrize("operator", PACINGS, indirect=True)
def test_selfplay_that_is_ahead_of_training(operator: Operator) -> None:
    fleet, key = operator.fleet, operator.key
    operator.run(f"configs set {KEY} games_between=20 ahead_games=40")
    training = run_until_job(fleet, f"training-{key}-")

    def play_games() -> int:
        for _ in range(10):
            fleet.run_policies()
            for job in fleet.list_live_jobs():
                if job.job != training.job:
                    fleet.finish_job(job)
        return fleet.state.totals[key].games

    games = play_games()
    operator.follow(operator.read_stage("selfplay"))
    assert play_games() > games


@pytest.mark.parametrize("stage", ["initial", "selfplay", "training", "evaluation"])
def test_a_missing_template(connect: Connect, stage: str) -> None:
    operator = connect(build_fleet_with_one_config(KEY))
    settings, name = operator.state.settings, operator.state.config(KEY).stages[stage].template
    config_json = settings[f"config/{KEY}"].value.replace(f'"template":"{name}"', '"template":"absent"')
    operator.fleet.apply(change_setting(f"config/{KEY}", msgspec.json.decode(config_json, type=GameConfig)))
    operator.run_rounds(15)
    operator.follow(operator.read_overview().required_action, JSON=settings[f"template/{name}"].value)
    operator.train_next_model()


@pytest.mark.parametrize("stage", ["selfplay", "training"])
def test_a_full_queue(new_config: Operator, stage: str) -> None:
    new_config.run("settings change limits pending_per_class=2")
    new_config.fleet.apply(*(AddWork(name, stage, KEY, needs=Needs(gpus=1)) for name in ("first", "second")))
    new_config.run_rounds(15)
    new_config.follow(new_config.read_overview().required_action)
    new_config.train_next_model()


@pytest.mark.system
def test_a_manual_promotion(operator: Operator) -> None:
    operator.disable_controller("promotion")
    operator.run_until(lambda: list_withheld_candidates(operator.state, operator.key))
    candidate = list_withheld_candidates(operator.state, operator.key)[-1]
    operator.follow(operator.read_overview().required_action)
    overview = operator.read_overview()
    assert (overview.champion_digest, overview.required_action) == (candidate, "")
    operator.train_next_model()


def test_a_running_gating_test_can_be_inspected(new_config: Operator) -> None:
    job = run_until_job(new_config.fleet, "gauntlet-")
    while new_config.fleet.run_policies():
        pass
    output = new_config.follow(find_stage_obstacle(new_config.state, KEY, "evaluation").sentence)
    assert new_config.state.work[job.work].spec.gauntlet in output


def test_all_views_show_the_disabled_controller_behind_a_selfplay_limit(new_config: Operator) -> None:
    new_config.disable_controller("training")
    new_config.run(f"configs set {KEY} games_between=1 games_per_job=1 ahead_games=2")
    new_config.run_rounds(15)
    overview = new_config.read_overview()
    selfplay, training, _ = overview.stages
    texts = [overview.detail, overview.required_action, overview.bottleneck.advice, selfplay.detail, training.detail]
    texts += [new_config.run(command) for command in ("status", "why node-0", f"configs show {KEY}")]
    for text in texts:
        assert "settings change controller/training enabled=true" in list_commands(text), text
        assert "ahead_games=" not in text
    new_config.follow(overview.bottleneck.advice)
    new_config.train_next_model()


# --- Failures ---------------------------------------------------------------------------------------------------------


@pytest.mark.system
def test_failed_training(operator: Operator) -> None:
    fail_training_permanently(operator.fleet, operator.key, "exit code 1")
    operator.follow(operator.read_stage("training"))
    operator.train_next_model()


def test_an_export_that_keeps_failing(connect: Connect) -> None:
    fleet = FailingFleet(build_chained_config(), keeps_state=True)
    (key,) = fleet.state.configs()
    fleet.fails = lambda job: job.work_type == "convert"
    fleet.run_until(lambda: is_export_failing(fleet.state, key) and not fleet.list_live_jobs())
    fleet.run_until(lambda: find_stage_obstacle(fleet.state, key, "training") == plan_export_retry(fleet.state, key))
    fleet.fails = lambda job: False
    operator = connect(fleet, key)
    operator.follow(operator.read_stage("training"))
    assert "convert" in operator.read_overview().activity
    assert "convert" in operator.follow(fleet.find_bottleneck(key).advice, choice="why")
    operator.train_next_model()


def test_configs_show_names_the_item_that_has_limited_a_size(connect: Connect) -> None:
    fleet = FailingFleet(build_chained_config())
    (key,) = fleet.state.configs()
    fleet.fails = lambda job: fleet.measure_size(job, "window_games") > 400
    fleet.run_until(lambda: find_size_limit(fleet.state, key, "window_games"))
    operator = connect(fleet, key)
    parameters = json.loads(operator.run(f"configs show {key} --json"))["config"]["parameters"]
    (text,) = (entry["limit_text"] for entry in parameters if entry["limit_text"])
    assert find_size_limit(fleet.state, key, "window_games").work in text
    assert text in operator.run(f"configs show {key}")


def test_a_failed_first_model(new_config: Operator) -> None:
    new_config.fail_permanently(run_until_job(new_config.fleet, "initial-").work)
    new_config.follow(new_config.read_stage("initial"))
    new_config.train_next_model()


@pytest.mark.system
@pytest.mark.parametrize("outcome", ["failed", "cancelled"])
@pytest.mark.parametrize("stage", ["shuffle", "training", "pack"])
def test_an_unsuccessful_stage_of_a_chain(staged: Operator, stage: str, outcome: str) -> None:
    # With automatic sizes, the pipeline would try a smaller job at once.
    staged.run(f"configs set {staged.key} pacing=lockstep")
    staged.fleet.next_training()
    work = [item.work for item in staged.state.work.values() if item.spec.work_type == stage][-1]
    if outcome == "cancelled":
        staged.fleet.apply(CancelWork(work))
    else:
        staged.run_until(
            lambda: all(staged.state.work[name].finished_at_ms for name in staged.state.work[work].spec.depends_on)
        )
        staged.fail_permanently(work)
        staged.run_rounds()
        staged.follow(staged.read_stage("training"))
    staged.train_next_model()


@pytest.mark.system
def test_training_that_fails_on_a_game_file(operator: Operator) -> None:
    fail_training_permanently(operator.fleet, operator.key, "cannot read games-0000.npz")
    operator.follow(operator.read_stage("training"), choice="games remove")
    operator.train_next_model()


@pytest.mark.parametrize("operator", PACINGS, indirect=True)
def test_failed_selfplay(operator: Operator) -> None:
    fleet, key = operator.fleet, operator.key
    count_items = partial(fleet.state.index.count_open_items, "selfplay", key)
    while not find_selfplay_failures(fleet.state, key) or any(map(count_items, OPEN_WORK)):
        fail_job(fleet, run_until_job(fleet, f"selfplay-{key}-"), "exit code 1")
    operator.follow(operator.read_stage("selfplay"))
    operator.train_next_model()


# --- Lost nodes and files ---------------------------------------------------------------------------------------------


def test_a_stuck_job_can_be_inspected(new_config: Operator) -> None:
    fleet = new_config.fleet
    new_config.run("settings change timing alarm_after_ms=5000")
    job = run_until_job(fleet, "initial-")
    for _ in range(10):
        fleet.send_heartbeats()
    _, obstacle = find_stall(fleet.state, KEY, SchedulingExplainer(fleet.state))
    assert job.peer in new_config.follow(obstacle.remedy)


@pytest.mark.system
def test_training_that_waits_for_a_lease(operator: Operator, cli: Any) -> None:
    fleet = operator.fleet
    operator.run(f"configs set {KEY} replace_jobs=false")
    job = run_until_job(fleet, f"training-{operator.key}-")
    fleet.names.remove(job.peer)
    fleet.apply(ReportJob(job.job, job.fence, "running"))
    fleet.apply(*(AddHolder(digest, fleet.names[0]) for digest in fleet.state.artifacts))
    while fleet.state.peers[job.peer].status is PeerStatus.ALIVE:
        fleet.send_heartbeats(5_000)
    fleet.run_policies()
    explanation = operator.run(f"why {job.work}")
    (command,) = list_commands(explanation)
    assert command in list_commands(operator.run("status"))
    assert "lease_wait" in {alert["kind"] for alert in json.loads(operator.run("status --json"))["alarms"]}
    operator.follow(explanation)
    operator.train_next_model()
    assert operator.run(f"jobs show {job.job}").split()[1] == "replaced"
    cli("jobs", "cancel", job.job, code=EXIT_REFUSED)


def test_a_job_on_a_dead_node(operator: Operator) -> None:
    operator.disable_controller("replacement")
    fleet = operator.fleet
    job = run_until_job(fleet, f"training-{operator.key}-")
    fleet.names.remove(job.peer)
    fleet.apply(ReportJob(job.job, job.fence, "running"))
    fleet.apply(*(AddHolder(digest, fleet.names[0]) for digest in fleet.state.artifacts))
    while fleet.state.peers[job.peer].status is not PeerStatus.DEAD:
        fleet.send_heartbeats(5_000)
    explanation = operator.follow(operator.read_overview().bottleneck.advice)
    operator.follow(explanation)
    operator.train_next_model()


@pytest.mark.system
@pytest.mark.parametrize("is_starting", [False, True])
def test_training_whose_games_are_on_a_dead_node(operator: Operator, is_starting: bool) -> None:
    fleet = operator.fleet
    job = run_until_job(fleet, f"training-{operator.key}-")
    files = (fleet.state.artifacts[digest] for digest in fleet.state.work[job.work].reads)
    operator.move_to_dead_node(next(file.digest for file in files if file.kind == "games"))
    release = ReleaseJob(job.job, job.fence, "no node serves an input")
    if is_starting:
        fleet.apply(ReportJob(job.job, job.fence, "starting"))
        operator.follow(operator.follow(operator.read_overview().bottleneck.advice))
        fleet.apply(release)
    else:
        fleet.apply(release)
        operator.run_rounds(15)
        assert fleet.state.work[job.work].reason_code == "lost_input"  # The pipeline needs no operator.
    operator.train_next_model()


def test_a_users_item_whose_input_is_on_a_dead_node(staged: Operator) -> None:
    champion = staged.state.index.champions[staged.key]
    staged.fleet.apply(AddWork("mine", "task", template="pack", inputs=(Input("weights", champion),)))
    staged.move_to_dead_node(champion)
    staged.follow(staged.run("why mine"))
    assert staged.state.work["mine"].status is WorkStatus.CANCELLED


@pytest.mark.system
def test_selfplay_whose_champion_is_on_a_dead_node(operator: Operator) -> None:
    state, key = operator.state, operator.key
    operator.run_until(lambda: key in state.totals and state.totals[key].promotions >= 2)
    operator.move_to_dead_node(state.index.champions[key])
    operator.run_rounds()
    operator.follow(operator.read_stage("selfplay"))
    games = state.totals[key].games
    operator.run_until(lambda: state.totals[key].games > games)
    operator.train_next_model()


def test_no_reachable_model(new_config: Operator, tmp_path: Path) -> None:
    new_config.disable_controller("training")
    new_config.run_rounds(15)
    new_config.move_to_dead_node(*new_config.state.models)
    new_config.follow(new_config.read_overview().required_action)
    model_file = tmp_path / "model.pt"
    model_file.write_text("weights")
    new_config.follow(new_config.read_overview().required_action, FILE=str(model_file), MODEL="g1")
    new_config.train_next_model()


@pytest.mark.parametrize("choices", [["artifacts remove"], ["nodes retire", "artifacts remove"]])
def test_the_only_training_state_on_a_dead_node(staged: Operator, choices: list[str]) -> None:
    staged.move_to_dead_node(staged.fleet.trained()[-1].state)
    for choice in choices:
        staged.follow(staged.read_overview().required_action, choice=choice)
    staged.train_next_model()


def test_a_voter_is_removed_before_it_is_retired(staged: Operator) -> None:
    staged.move_to_dead_node(staged.fleet.trained()[-1].state)
    restore_backup(staged, voter="nas")
    assert list_commands(staged.read_overview().required_action) == ["cluster voters remove nas", "nodes retire nas"]


def restore_backup(operator: Operator, voter: str = "node-0") -> None:
    operator.fleet.machine.begin_new_cluster(
        "n" * 24, VoterInfo(voter, "127.0.0.1:1", "http://127.0.0.1:1"), "a test", "lost"
    )


class OrphanStore:
    """The files of a lost cluster on the node that serves the API."""

    other_owner = ""

    def __init__(self, lost: State, restored: Fleet) -> None:
        self._fleet = restored
        digests = sorted(lost.artifacts.keys() - restored.state.artifacts.keys())
        self._records = build_artifact_metadata_by_digest("lost", digests, lost)

    def get_scanned_stores(self) -> dict[str, OrphanStore]:
        return {"node-0": self}

    async def list_orphans(self) -> set[str]:
        return set(self._records)

    async def describe_orphans(self, digests: Sequence[str]) -> list[OrphanedCopy]:
        return [OrphanedCopy(digest, 10, 0, self._records[digest]) for digest in digests]

    async def purge_orphans(self, digests: Sequence[str]) -> list[str]:
        return [digest for digest in digests if self._records.pop(digest)]

    def report_orphans(self) -> None:
        state = self._fleet.state
        records = [record for digest, record in self._records.items() if digest not in state.artifacts]
        self._fleet.apply(build_orphaned_states_report(state, "node-0", records))


@pytest.mark.system
@pytest.mark.parametrize("choice", ["artifacts register", "artifacts purge"])
def test_a_restored_backup(staged: Operator, choice: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # The pipeline is deterministic, so a shorter run is a backup of a longer one.
    lost, fleet = StatefulPipeline(4), staged.fleet
    lost.train(2)
    store = OrphanStore(lost.state, fleet)
    storage = SimpleNamespace(orphans=store, status=lambda: None)
    monkeypatch.setattr(staged.services.files, "storage", lambda: storage)
    fleet.apply(*(AddHolder(digest, "node-0") for digest in fleet.state.artifacts), LeavePeer(fleet.names.pop(), 1))
    restore_backup(staged)
    assert fleet.state.peers["node-1"].status is PeerStatus.DEAD
    store.report_orphans()
    (command,) = (text for text in list_commands(staged.read_overview().required_action) if text.startswith(choice))
    # Without a terminal, the option replaces the answer to the prompt.
    staged.run(f"{command} --yes" if choice == "artifacts purge" else command)
    store.report_orphans()
    staged.follow(staged.read_overview().required_action, choice="nodes retire")
    staged.train_next_model()


# --- Bottlenecks ------------------------------------------------------------------------------------------------------


def test_lockstep_with_idle_machines(connect: Connect) -> None:
    operator = connect(build_fleet_with_one_config(KEY, slots=16))
    operator.train_next_model()
    bottleneck = operator.read_overview().bottleneck
    assert bottleneck.kind == "lockstep"
    operator.follow(bottleneck.advice)
    operator.train_next_model()
    assert operator.read_overview().bottleneck.kind not in ("lockstep", "sizes")


@pytest.mark.system
@pytest.mark.parametrize(
    ("kind", "sizes", "costs"),
    [
        ("sizes", "ahead_games=40 games_per_job=20", ProgramCosts(2, 1, 0.1)),
        ("sizes", "stock=1 games_per_job=20", ProgramCosts(2, 1, 0.1)),
        ("sizes", "games_between=200 window_games=40", ProgramCosts(2, 1, 0.1)),
        ("startup", "selfplay.job_ms=90s", ProgramCosts(48, 2, 0.1)),
        ("training", "steps_per_thousand_games=1000", ProgramCosts(2, 1, 0.1, step_s=1)),
    ],
)
def test_fixed_sizes(connect: Connect, kind: str, sizes: str, costs: ProgramCosts) -> None:
    simulation = ThroughputSimulation(costs, step_s=max(int(costs.start_s) // 2, 8))
    simulation.add_nodes(1, slots=4)
    selfplay = Selfplay(Stage("selfplay"), games_per_job=20, ahead_games=400)
    training = Training(
        Stage("training", {"batch_size": "240"}), 40, 400, steps_per_thousand_games=1_000, pacing="independent"
    )
    simulation.set_config(
        KEY,
        GameConfig(
            Stage("initial"),
            selfplay,
            training,
            Gate(Stage("evaluation"), promote="always", baselines=(), watch_games=0, rating_games=0),
        ),
    )
    operator = connect(simulation)
    operator.run(f"configs set {KEY} {sizes}")

    def measure_trained_games() -> int:
        earlier_games = sum(simulation.trained_files.values())
        simulation.run(50 * simulation.step_s)
        simulation.run_policies()
        return sum(simulation.trained_files.values()) - earlier_games

    limited_games = measure_trained_games()
    bottleneck = operator.read_overview().bottleneck
    assert bottleneck.kind == kind, bottleneck
    operator.follow(bottleneck.advice)
    assert measure_trained_games() > 1.5 * limited_games
    assert not list_commands(operator.read_overview().bottleneck.advice)


def test_idle_rented_machines_are_returned_after_the_advice_of_their_alert(connect: Connect) -> None:
    fleet = RentedFleet(ProgramCosts(2, 1, 0.1), [L4], min_nodes=3)
    fleet.add_rented_machines(2, L4)
    fleet.run(4_300)
    (alert,) = (alert for alert in collect_all_alerts(fleet.state) if alert.kind == "idle_machines")
    connect(fleet).follow(alert.sentence, choice="fleet terminate")
    fleet.run_until(lambda: len(fleet.cloud.machines) == 1, max_s=900)


@pytest.mark.system
@pytest.mark.parametrize("max_depth", [0, 8])
def test_a_deeper_search_uses_the_surplus(connect: Connect, max_depth: int) -> None:
    simulation = start_slow_gpu_trainer()
    simulation.costs = dataclasses.replace(simulation.costs, simulations=8)
    operator = connect(simulation, SLOW_TRAINER_KEY)
    values = f"selfplay.engine=gumbel-mcts selfplay.simulations=8 max_simulations={max_depth}"
    operator.run(f"configs set {SLOW_TRAINER_KEY} {values}")
    operator.follow(operator.read_overview().bottleneck.advice)
    assert list_commands(operator.read_overview().bottleneck.advice) == []
    simulation.run_until(lambda: len(simulation.list_live_jobs()) >= len(simulation.names), max_s=900)


@pytest.mark.system
def test_a_search_that_has_deepened_too_far_is_limited_by_its_advice(connect: Connect) -> None:
    simulation = start_slow_gpu_trainer()
    simulation.costs = dataclasses.replace(simulation.costs, simulations=256)
    operator = connect(simulation, SLOW_TRAINER_KEY)
    values = "selfplay.engine=gumbel-mcts selfplay.simulations=256 max_simulations=2048"
    operator.run(f"configs set {SLOW_TRAINER_KEY} {values}")
    assert list_commands(operator.read_overview().bottleneck.advice) == []
    simulation.run_until(lambda: read_config_depth(simulation.state.configs()[SLOW_TRAINER_KEY]) > 256, max_s=1_800)
    operator.follow(operator.read_overview().bottleneck.advice)
    assert read_config_depth(simulation.state.configs()[SLOW_TRAINER_KEY]) == 256
    simulation.run_until(lambda: operator.read_overview().bottleneck.surplus_machines, max_s=1_800)
    assert list_commands(operator.read_overview().bottleneck.advice) == []


@pytest.mark.parametrize(("libraries", "is_named"), [(("numba",), True), (("numba", "numpy"), False), ((), False)])
def test_a_node_that_searches_without_numba_is_named(
    connect: Connect, libraries: tuple[str, ...], is_named: bool
) -> None:
    simulation = start_slow_gpu_trainer()
    operator, nodes, name = connect(simulation, SLOW_TRAINER_KEY), simulation.state.peers, simulation.names[-1]
    operator.run(f"configs set {SLOW_TRAINER_KEY} selfplay.engine=gumbel-mcts selfplay.simulations=8")
    nodes[name] = msgspec.structs.replace(nodes[name], missing_libraries=libraries)
    advice = operator.read_overview().bottleneck.advice
    assert (f"fleet install {name}" in advice) is is_named


def test_several_gpus_are_advised_once_a_node_has_them(connect: Connect) -> None:
    simulation = start_slow_gpu_trainer()
    operator = connect(simulation, SLOW_TRAINER_KEY)
    bottleneck = operator.read_overview().bottleneck
    assert "training.gpus" not in bottleneck.advice
    assert f"{bottleneck.surplus_machines} surplus machines" in operator.run("status")
    add_large_node(simulation, gpu_count=4)
    operator.follow(operator.read_overview().bottleneck.advice, choice=f"configs set {SLOW_TRAINER_KEY} training.gpus")
    simulation.run_until(lambda: any(len(job.gpus) == 4 for job in simulation.state.jobs.values()))
    assert "training.gpus" not in operator.read_overview().bottleneck.advice


@pytest.mark.parametrize(("change", "kind"), [("training.pacing=lockstep", "lockstep"), ("selfplay.stock=1", "sizes")])
def test_no_change_of_the_parent_is_advised_for_a_value_of_the_branch(connect: Connect, change: str, kind: str) -> None:
    operator = connect(build_fleet_with_one_config(KEY, "independent", slots=16))
    operator.start_branch(change)
    bottleneck = operator.read_overview().bottleneck
    assert (bottleneck.kind, list_commands(bottleneck.advice)) == (kind, [])


def test_training_that_no_node_can_run(new_config: Operator) -> None:
    new_config.run(f"configs set {KEY} training.stage.needs.cpu_slots=9")
    new_config.run_rounds(15)
    for _ in range(MAX_TRAINING_WAIT_MS // 1_000):
        new_config.fleet.send_heartbeats()
    explanation = new_config.follow(new_config.read_overview().bottleneck.advice)
    new_config.follow(explanation)
    new_config.train_next_model()

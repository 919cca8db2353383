"""Training never continues from less than its newest state, and retention never deletes that state."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import expire_artifacts, find_expired_artifacts
from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.controllers.work_items import RETRY_AFTER_MS
from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from statemachine.artifacts.training_needs import collect_training_states_to_retain
from statemachine.commands.artifacts import AddHolder, RemoveArtifacts
from statemachine.commands.branches import BranchSpec, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.commands.work import CancelWork
from statemachine.schema.models import Model
from statemachine.schema.work import WorkStatus
from statemachine.settings import Retention
from statemachine.types import Evidence, PeerFacts
from tests.support.staged_pipelines import STORAGE_NODE, TEMPLATES, StatefulPipeline
from tests.support.state_machine import change_setting, digest_of


def states_of(models: list[Model]) -> list[str]:
    return [model.state or "" for model in models]


@pytest.mark.system
@pytest.mark.parametrize("unreachable", ["newest state", "all states", "newest model"])
def test_training_waits_during_an_outage_and_nothing_is_deleted(unreachable: str) -> None:
    fleet = StatefulPipeline(score=0)
    fleet.apply(change_setting("retention", Retention(rejected_models=0)))
    models = fleet.train(2)
    states = states_of(models)
    files = {"newest state": states[1:], "all states": states, "newest model": [models[1].digest]}[unreachable]
    fleet.switch_off(*files)
    fleet.idle(3_600_000)

    fleet.assert_training_waits()
    assert {*states, *(model.digest for model in models)} <= fleet.state.artifacts.keys()
    explanation = find_stage_obstacle(fleet.state, fleet.key, "training").sentence
    assert all("nas" in text and states[1][:12] in text for text in (fleet.state_alert(), explanation))

    fleet.apply(replace(STORAGE_NODE, incarnation=2))
    inputs = fleet.inputs(fleet.next_training().work)
    assert (inputs["state"], inputs["init"], fleet.state_alert()) == (states[1], models[1].digest, "")


def test_states_that_only_a_suspect_node_holds_supersede_no_older_state() -> None:
    fleet = StatefulPipeline(score=0)
    fleet.train(2)
    del fleet.policies["retention"]
    *_, oldest, older, newest = states_of(fleet.train(4))
    fleet.run_until(lambda: oldest not in collect_training_states_to_retain(fleet.state))
    fleet.apply(STORAGE_NODE, AddHolder(older, "nas"), AddHolder(newest, "nas"))
    fleet.lose(older, newest)
    assert oldest not in collect_training_states_to_retain(fleet.state)

    fleet.idle(fleet.state.timing.suspect_after_ms + 1)
    assert fleet.state.peers["nas"].status == "suspect"
    assert oldest in collect_training_states_to_retain(fleet.state)


@pytest.mark.system
@pytest.mark.parametrize("way_out", ["retire", "remove"])
def test_a_queued_item_is_not_replaced_by_one_with_an_older_state_until_an_operator_acts(way_out: str) -> None:
    fleet = StatefulPipeline(score=0)
    older, newest = states_of(fleet.train(2))
    training = fleet.next_training()
    fleet.switch_off(newest)
    fleet.idle(3_600_000)
    fleet.apply(CancelWork(training.work))
    fleet.idle(RETRY_AFTER_MS)
    fleet.assert_training_waits()

    fleet.apply(RemovePeer("nas") if way_out == "retire" else RemoveArtifacts("gone", (newest,)))
    assert (fleet.next_state(), fleet.state_alert()) == (older, "")


def test_only_a_removal_starts_a_new_line_after_every_state_is_lost() -> None:
    fleet = StatefulPipeline(score=0)
    states = states_of(fleet.train(2))
    fleet.lose(*states)
    fleet.assert_training_waits()
    assert all(digest[:12] in fleet.state_alert() for digest in states)

    fleet.apply(RemoveArtifacts("gone", tuple(states)))
    assert (fleet.next_state(), fleet.state_alert()) == (None, "")


def test_a_template_that_stops_using_state_does_not_wait_for_it() -> None:
    fleet = StatefulPipeline(score=0)
    (only_state,) = states_of(fleet.train(1))
    fleet.switch_off(only_state)
    fleet.apply(change_setting("template/fit", replace(TEMPLATES["fit"], argv=("fit", "{each:data}"), state=False)))
    assert (fleet.next_state(), fleet.state_alert()) == (None, "")


def test_an_item_with_an_older_state_is_replaced_when_the_newest_state_reappears() -> None:
    fleet = StatefulPipeline(score=0)
    older, newest = states_of(fleet.train(2))
    fleet.lose(newest)
    outdated = fleet.next_training()
    assert fleet.inputs(outdated.work)["state"] == older
    fleet.run_policies()

    fleet.apply(AddHolder(newest, "node-0"))
    fleet.run_policies()
    assert fleet.state.work[outdated.work].status is WorkStatus.CANCELLED
    assert fleet.next_state() == newest


def test_a_running_job_is_not_cancelled_when_its_state_is_lost() -> None:
    fleet = StatefulPipeline(score=0)
    _, newest = states_of(fleet.train(2))
    training = fleet.next_training()
    while fleet.state.work[training.work].status is WorkStatus.PENDING:
        for job in fleet.list_live_jobs():
            fleet.finish_job(job)
        fleet.run_policies()
    fleet.lose(newest)
    assert queue_training(fleet.state) == []


@pytest.mark.system
@pytest.mark.parametrize("score", [0, 4])
def test_the_model_of_a_stopped_job_inherits_the_input_state(score: int) -> None:
    fleet = StatefulPipeline(score)
    (first_state,) = states_of(fleet.train(1))
    fleet.stops_training = True
    *_, partial = fleet.train(4)
    inputs = fleet.inputs(fleet.next_training().work)
    assert (inputs["state"], inputs["init"]) == (first_state, partial.digest)
    assert bool(fleet.state.totals[fleet.key].promotions) == bool(score)

    if score:
        branch = f"{fleet.key}.fork"
        fleet.apply(StartBranches((BranchSpec(branch=branch, parent=fleet.key, group="fork"),)))
        assert fleet.next_state(branch) == first_state


def test_training_continues_from_a_state_whose_export_failed() -> None:
    fleet = StatefulPipeline(score=0)
    (model,) = fleet.train(1)
    training = fleet.next_training()
    fleet.run_until(lambda: fleet.state.work[training.work].status is WorkStatus.COMPLETED)
    fleet.apply(CancelWork(f"{training.work}-pack"))
    fleet.idle(RETRY_AFTER_MS)
    inputs = fleet.inputs(fleet.next_training().work)
    assert (inputs["state"], inputs["init"]) == (digest_of(f"{training.work} 2"), model.digest)


@pytest.mark.system
def test_the_state_of_the_previous_champion_is_retained_for_a_rollback() -> None:
    fleet = StatefulPipeline(score=0)

    def promote(model: Model) -> None:
        champion = fleet.state.index.champions[fleet.key]
        fleet.apply(PromoteModel(fleet.key, model.digest, champion, Evidence("operator", note="stronger")))

    fleet.score = lambda work: 2 if work.startswith("watch") else 4 if "random" in work or "validation" in work else 0
    promote(previous := fleet.train(1)[-1])
    promote(champion := fleet.train(3)[-1])
    fleet.train(6)
    assert fleet.state.index.champions[fleet.key] == champion.digest
    assert previous.state in fleet.stored_states()

    branch = f"{fleet.key}.fork"
    fleet.apply(RollbackModel(fleet.key, previous.digest, champion.digest, "weaker"))
    fleet.apply(StartBranches((BranchSpec(branch=branch, parent=fleet.key, group="fork"),)))
    assert fleet.next_state(branch) == previous.state
    assert fleet.next_state() == fleet.trained()[-1].state


def test_a_branch_of_a_champion_whose_state_has_expired_does_not_start_from_nothing() -> None:
    fleet = StatefulPipeline(score=0)
    oldest, *_ = fleet.train(5)
    assert oldest.state not in fleet.state.artifacts
    champion, branch = fleet.state.index.champions[fleet.key], f"{fleet.key}.fork"
    fleet.apply(PromoteModel(fleet.key, oldest.digest, champion, Evidence("operator", note="stronger")))
    fleet.apply(StartBranches((BranchSpec(branch=branch, parent=fleet.key, group="fork"),)))
    inputs = fleet.inputs(fleet.next_training(branch).work)
    assert inputs["state"] in states_of(fleet.trained()[4:])
    assert inputs["init"] == oldest.digest


def test_a_branch_resumes_from_its_newest_state_after_a_take_over_is_undone() -> None:
    fleet = StatefulPipeline(score=0)
    fleet.train(1)
    branch = f"{fleet.key}.fork"
    fleet.apply(StartBranches((BranchSpec(branch=branch, parent=fleet.key, group="fork"),)))
    *_, newest = fleet.train(2, branch)
    fleet.apply(TakeOverBranch(branch, "try"))
    assert not {newest.state, newest.digest} & {digest for digest, _ in find_expired_artifacts(fleet.state)}
    fleet.apply(TakeBackBranch(branch, "undo"))
    assert fleet.next_state(branch) == newest.state


@pytest.mark.system
def test_a_state_is_superseded_only_by_one_that_has_its_copies() -> None:
    fleet = StatefulPipeline(score=0)
    storage_node = replace(STORAGE_NODE, facts=PeerFacts(labels=("storage",)))
    stored_state = states_of(fleet.train(2))[-1]
    fleet.apply(storage_node, AddHolder(stored_state, "nas"), LeavePeer("nas", 1))
    states = states_of(fleet.train(8))
    fleet.apply(*expire_artifacts(fleet.state))
    assert {states[1], states[2], *states[-2:]} <= fleet.stored_states()
    assert states[4] not in fleet.stored_states(), "an outage does not make the states pile up"

    fleet.apply(replace(storage_node, incarnation=2, boot_id="again"), AddHolder(states[-1], "nas"))
    fleet.apply(*expire_artifacts(fleet.state))
    assert fleet.stored_states().isdisjoint(states[1:3])

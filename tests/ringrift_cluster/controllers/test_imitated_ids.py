"""The pipeline runs in the same way if users have taken the IDs that it would choose."""

from __future__ import annotations

import re

from ringrift_cluster.controllers.garbage_collection import find_expired_artifacts
from ringrift_cluster.operations.work.work_names import find_work_name
from statemachine import generated_ids
from statemachine.commands import AttributedCommand
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.origins import Creator, Purpose
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.work import WorkStatus
from statemachine.settings import Retention
from statemachine.types import Evidence, Needs, Output
from tests.support.staged_pipelines import StatefulPipeline
from tests.support.state_machine import change_setting, digest_of
from tests.support.training_lines import BY_USER

#: No node has this label, so the items of the user stay pending.
UNAVAILABLE = Needs(labels=("elsewhere",))


def count_items_by_purpose(fleet: StatefulPipeline) -> dict[Purpose, int]:
    purposes = [item.origin.purpose for item in fleet.state.work.values() if item.origin.creator is Creator.PIPELINE]
    return {purpose: purposes.count(purpose) for purpose in purposes}


def test_generated_ids_skip_those_of_users_whose_items_stay_untouched():
    control, fleet = StatefulPipeline(score=4), StatefulPipeline(score=4)
    control.train(3)
    taken = [item for item in control.state.work.values() if not item.spec.gauntlet]
    imitations = [AddWork(item.work, "report", fleet.key, needs=UNAVAILABLE) for item in taken]
    fleet.apply(*(AttributedCommand(BY_USER, item) for item in imitations))

    first, second, third = fleet.train(3)
    assert [fleet.inputs(model.work)["state"] for model in (second, third)] == [first.state, second.state]
    assert count_items_by_purpose(fleet) == count_items_by_purpose(control)
    assert {fleet.state.work[item.work].status for item in imitations} == {WorkStatus.PENDING}


def test_a_match_with_the_id_of_the_regression_check_rolls_nothing_back():
    fleet = StatefulPipeline(score=4)
    (model,) = fleet.train(1)
    predecessor = fleet.state.index.champions[fleet.key]
    name = generated_ids.build_regression_check_id(model, predecessor)
    test = StartGauntlet(name, fleet.key, model.digest, "random")
    fleet.apply(AttributedCommand(BY_USER, test), ConcludeGauntlet(name, "superseded", Evidence("gauntlet")))
    fleet.run_until(lambda: Purpose.REGRESSION_CHECK in count_items_by_purpose(fleet))
    assert fleet.state.gauntlets[f"{name}_1"].spec.candidate == model.digest


def test_the_outputs_of_a_user_outlive_an_item_with_an_imitated_id():
    fleet = StatefulPipeline(score=0)
    fleet.apply(change_setting("retention", Retention(work_ms=60_000)))
    outputs = tuple(Output(kind, digest_of(kind), 10, kind) for kind in ("report", TRAINING_STATE))
    item = AddWork(f"selfplay-{fleet.key}-1", "report", fleet.key)
    _, claim = fleet.apply(AttributedCommand(BY_USER, item), ClaimWork("claim", "worker", ("report",)))
    fleet.apply(CompleteJob(claim.value[0]["job"], claim.value[0]["fence"], outputs=outputs))
    fleet.train(3)
    fleet.idle(120_000)
    assert item.work not in fleet.state.work
    remaining = fleet.state.artifacts.keys() - dict(find_expired_artifacts(fleet.state)).keys()
    assert {output.digest for output in outputs} <= remaining


def test_every_job_of_the_pipeline_has_its_own_readable_name():
    fleet = StatefulPipeline(score=4)
    fleet.train(3)
    names = {job: find_work_name(fleet.state, job) for job in fleet.state.jobs}
    assert {(name.config, name.is_job) for name in names.values()} == {(fleet.key, True)}
    assert not [name for name in names.values() if re.search(f"[0-9a-f]{{8}}|{fleet.key}", name.name)]
    numbered = [names[job.job].name for job in fleet.state.jobs.values() if fleet.state.work[job.work].origin.group]
    assert len(set(numbered)) == len(numbered) > 9

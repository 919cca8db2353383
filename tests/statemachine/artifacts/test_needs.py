"""Every reason to keep a file is reported, and only the uses of a file stop an operator from deleting it."""

from __future__ import annotations

import pytest

from statemachine.artifacts.needs import FileNeeds, NeedCode, iter_needs_to_continue
from statemachine.artifacts.training_needs import collect_training_states_to_retain
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.jobs import SaveCheckpoint
from statemachine.commands.models import KeepModel
from statemachine.errors import Done
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings import Retention
from statemachine.settings.projects import ProjectVersion
from statemachine.state import State
from statemachine.work.project_versions import PROJECT
from statemachine.work.window import select_training_window
from tests.support.staged_pipelines import StatefulPipeline
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    change_setting,
    define_game_config,
    define_project,
    define_template,
    digest_of,
    given,
    join_node,
    play_games,
    start_job,
)
from tests.support.training_lines import LineCluster


@pytest.mark.parametrize("score", [0, 3])
def test_a_file_can_be_deleted_exactly_if_it_is_not_in_use(score):
    fleet = StatefulPipeline(score=score)
    fleet.train(4)
    for row in list(fleet.state.artifacts.values()):
        needs = list(FileNeeds(fleet.state).iter_needs(row))
        (result,) = fleet.apply(ForgetArtifact(row.digest, "a test"))
        assert isinstance(result, Done) == all(need.code is not NeedCode.IN_USE for need in needs)


def test_the_champion_and_the_newest_state_are_needed_to_continue_and_old_games_are_not():
    fleet = StatefulPipeline(score=3)
    models = fleet.train(4)
    codes = {need.digest: need.code for need in reversed(list(iter_needs_to_continue(fleet.state)))}
    assert codes[fleet.state.index.champions[fleet.key]] is NeedCode.CONTINUES_TRAINING
    assert codes[models[-1].state] is NeedCode.CONTINUES_TRAINING
    needs = FileNeeds(fleet.state)
    needed_kinds = {row.kind for row in fleet.state.artifacts.values() if needs.is_needed(row)}
    assert {"model", TRAINING_STATE} <= needed_kinds


def list_roles(state: State, digest: str) -> list[str]:
    return [need.role for need in FileNeeds(state).iter_needs(state.artifacts[digest])]


def test_a_pinned_model_and_the_code_of_a_project_are_needed_to_continue():
    fleet = StatefulPipeline(score=0)
    model = fleet.train(2)[0]
    selected, unused = digest_of("selected code"), digest_of("unused code")
    fleet.apply(*(RegisterArtifact(digest, 1, PROJECT, "", "node-0") for digest in (selected, unused)))
    fleet.apply(define_project(ProjectVersion(selected), ProjectVersion(unused)), KeepModel(model.digest, True))
    fleet.apply(StartBranches((BranchSpec(f"{fleet.key}.new", fleet.key, "new", version=selected),)))
    needs = [need for need in iter_needs_to_continue(fleet.state) if need.code is NeedCode.CONTINUES_TRAINING]
    digests = [need.digest for need in needs]
    assert {model.digest, selected, unused} - set(digests) == {unused}
    assert len(list_roles(fleet.state, unused)) == 1


@pytest.mark.system
def test_an_ended_branch_needs_only_the_state_of_its_champion():
    fleet = StatefulPipeline(score=3)
    fleet.train(2)
    key = f"{fleet.key}.new"
    fleet.apply(StartBranches((BranchSpec(key, fleet.key, "new"),)))
    states = {model.digest: model.state for model in fleet.train(3, key)}
    fleet.apply(EndBranch(key, "cancelled", "enough"))
    champion = fleet.state.index.champions[key]
    assert collect_training_states_to_retain(fleet.state) & set(states.values()) == {states[champion]}
    needs = (need for need in iter_needs_to_continue(fleet.state) if need.role == f"champion of {key}")
    assert [need.code for need in needs] == [NeedCode.OPTIONAL]


def test_a_config_without_a_champion_or_a_trained_model_needs_only_its_candidates():
    cluster = given(define_template(), define_game_config(), RegisterArtifact(digest_of("m"), 1, "model", CONFIG, "a"))
    assert {need.digest for need in iter_needs_to_continue(cluster.state)} - {""} == {digest_of("m")}
    assert collect_training_states_to_retain(cluster.state) <= {""}


def test_a_checkpoint_is_needed_until_its_item_completes():
    cluster = given(join_node("a"), add_work("w"), assign_work("w", "a"), start_job("w"))
    job, digest = cluster.job("w"), digest_of("checkpoint")
    cluster.apply_steps(SaveCheckpoint(job.job, job.fence, digest, 1))
    assert len(list_roles(cluster.state, digest)) == 1


def test_games_are_needed_while_they_are_in_a_retained_training_window():
    cluster = LineCluster(keeps_state=False, window_games=1)
    cluster.apply_steps(change_setting("retention", Retention(window_multiple=1)))
    cluster.apply_steps(*play_games("older", model="g0"), *play_games("newer", model="g0"))
    assert [len(list_roles(cluster.state, digest_of(name))) for name in ("older", "newer")] == [0, 1]


def test_a_branch_needs_the_games_of_its_parent_and_keeps_its_own_until_it_can_no_longer_be_promoted():
    fleet = StatefulPipeline(score=3)
    fleet.train(1)
    inherited = select_training_window(fleet.state, fleet.key, 1)[0].digest
    key = f"{fleet.key}.new"
    fleet.apply(StartBranches((BranchSpec(key, fleet.key, "new"),)))
    assert len(list_roles(fleet.state, inherited)) == 2
    own = digest_of("games of the branch")
    fleet.apply(RegisterArtifact(own, 1, "games", key, "node-0"))
    fleet.apply(EndBranch(key, "cancelled", "enough"))
    roles_while_promotable = set(list_roles(fleet.state, own))
    fleet.apply(change_setting("retention", Retention(work_ms=1_000)))
    fleet.idle(2_000)
    assert set(list_roles(fleet.state, own)) < roles_while_promotable

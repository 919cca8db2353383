"""A disabled promotion controller withholds only the replacement of a champion."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.manual_promotions import list_withheld_candidates
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from statemachine import queries
from statemachine.commands.artifacts import DropHolder, RegisterArtifact
from statemachine.commands.configs import ChangeConfig, LimitKind, NewLimit, ResumeConfig
from statemachine.commands.models import PromoteModel
from statemachine.models.rejections import was_skipped
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings import Controller
from statemachine.types import Evidence
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.fleet import Fleet
from tests.support.growth import ATTEMPT, GrowingFleet
from tests.support.stage_states import build_fleet_with_one_config
from tests.support.state_machine import change_setting, digest_of

CONFIG = "connect4_2p"
MANUAL = change_setting("controller/promotion", Controller(enabled=False))


@pytest.fixture(params=["lockstep", "independent"])
def fleet(request: pytest.FixtureRequest) -> Fleet:
    fleet = build_fleet_with_one_config(CONFIG, request.param, slots=2)
    fleet.apply(MANUAL, change_setting("retention", replace(fleet.state.retention, rejected_models=1)))
    return fleet


def run_until(fleet: Fleet, condition: Callable[[], object]) -> None:
    for _ in range(600):
        if condition():
            return
        fleet.run_round()
    raise AssertionError(PipelineInspector(fleet.state).find_origin_of_wait(CONFIG))


def train_to_limit(fleet: Fleet, generations: int) -> list[Model]:
    fleet.apply(ChangeConfig(CONFIG, limits=(NewLimit(LimitKind.GENERATIONS, generations),)))
    run_until(fleet, lambda: CONFIG in fleet.state.paused_configs)
    fleet.run_round()
    return [fleet.state.models[digest] for _, digest in fleet.state.index.models[CONFIG]]


@pytest.mark.system
@pytest.mark.parametrize(("promote", "is_upgraded"), [("test", False), ("always", False), ("always", True)])
def test_a_new_config_trains_to_its_limit_and_keeps_the_newest_candidate_that_passed(
    fleet: Fleet, promote: str, is_upgraded: bool
) -> None:
    if not is_upgraded:
        fleet.apply(CREATE_CLUSTER)
    config = fleet.state.stored_configs[CONFIG]
    fleet.apply(change_setting(f"config/{CONFIG}", replace(config, gate=replace(config.gate, promote=promote))))
    first, oldest, *_, newest = train_to_limit(fleet, 5)
    assert (first.status, newest.generation) == (ModelStatus.CHAMPION, 5)
    assert list_withheld_candidates(fleet.state, CONFIG)[-1] == newest.digest
    assert was_skipped(oldest)
    assert (oldest.digest in fleet.state.artifacts) == is_upgraded
    assert len(fleet.state.index.tests.get(newest.digest, ())) == (promote == "test")

    fleet.apply(PromoteModel(CONFIG, newest.digest, first.digest, Evidence("operator", note="passed")))
    assert queries.champion_digest(fleet.state, CONFIG) == newest.digest
    assert not list_withheld_candidates(fleet.state, CONFIG)


@pytest.mark.system
def test_weaker_successors_are_rejected_and_do_not_displace_a_candidate_that_passed(fleet: Fleet) -> None:
    run_until(fleet, lambda: list_withheld_candidates(fleet.state, CONFIG))
    (passed,) = list_withheld_candidates(fleet.state, CONFIG)
    fleet.score = lambda work: 1 if work.startswith("gauntlet") else 3
    assert train_to_limit(fleet, 4)[-1].status is ModelStatus.REJECTED
    assert list_withheld_candidates(fleet.state, CONFIG) == [passed]
    assert passed in fleet.state.artifacts


@pytest.mark.system
def test_a_candidate_that_passed_outlasts_the_absence_of_its_file(fleet: Fleet) -> None:
    run_until(fleet, lambda: list_withheld_candidates(fleet.state, CONFIG))
    (passed,) = list_withheld_candidates(fleet.state, CONFIG)
    fleet.score = lambda work: 1 if work.startswith("gauntlet") else 3
    train_to_limit(fleet, 2)
    holders = fleet.state.artifacts[passed].holders
    fleet.apply(*(DropHolder(passed, name) for name in holders))
    fleet.apply(ResumeConfig(CONFIG))
    assert not list_withheld_candidates(fleet.state, CONFIG)
    fleet.run_policies()
    assert fleet.state.models[passed].status is ModelStatus.CANDIDATE


@pytest.mark.system
def test_the_model_of_a_user_is_never_skipped(fleet: Fleet) -> None:
    run_until(fleet, lambda: queries.champion_digest(fleet.state, CONFIG))
    fleet.apply(RegisterArtifact(digest_of("imported"), 1_000, "model", CONFIG, "node-0"))
    train_to_limit(fleet, 4)
    assert digest_of("imported") in list_withheld_candidates(fleet.state, CONFIG)


def test_promotions_resume_with_the_controller(fleet: Fleet) -> None:
    run_until(fleet, lambda: list_withheld_candidates(fleet.state, CONFIG))
    assert fleet.state.totals[CONFIG].promotions == 0
    fleet.apply(change_setting("controller/promotion", Controller()))
    run_until(fleet, lambda: fleet.state.totals[CONFIG].promotions)


def test_a_larger_network_does_not_replace_the_champion() -> None:
    fleet = GrowingFleet()
    fleet.run_until_attempt()
    fleet.apply(MANUAL)
    for _ in range(5):
        fleet.run_round()
    assert ATTEMPT not in fleet.state.index.champions

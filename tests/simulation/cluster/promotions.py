"""A user who makes promotions manual for some hours, and sometimes promotes the candidate that the status names."""

from __future__ import annotations

from ringrift_cluster.controllers.training.manual_promotions import list_withheld_candidates
from statemachine.commands.models import PromoteModel
from statemachine.settings import Controller
from statemachine.types import Evidence
from tests.simulation.cluster.scenario import CONFIGS
from tests.simulation.cluster.users import REASON
from tests.simulation.cluster.world import World
from tests.support.state_machine import change_setting


class PromotingUser:
    def __init__(self, world: World) -> None:
        self._world = world

    def act_at_random(self) -> None:
        world = self._world
        is_manual = not world.state.controller("promotion").enabled
        if world.is_due_at_random(mean_minutes=240 if is_manual else 720):
            self.switch_promotions(is_manual=not is_manual)
        elif is_manual and world.is_due_at_random(mean_minutes=60):
            self.promote_passed_candidate(world.rng.choice(CONFIGS))

    def switch_promotions(self, *, is_manual: bool) -> None:
        assert self._world.request(change_setting("controller/promotion", Controller(enabled=not is_manual)))

    def promote_passed_candidate(self, key: str) -> None:
        world = self._world
        candidates = list_withheld_candidates(world.state, key)
        if not candidates:
            return
        world.record_event("manual promotion", key)
        command = PromoteModel(key, candidates[-1], world.state.index.champions[key], Evidence("operator", note=REASON))
        assert world.request(command), f"the status recommends {command}, but the cluster did not accept it"

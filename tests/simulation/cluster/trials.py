"""A user who tries a third config for a while, deletes it while it runs, and later starts it over."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from statemachine.cluster.tombstones import SEED_AUTHOR
from statemachine.commands import Command, unwrap_command
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.models import KeepModel
from statemachine.commands.work import AddWork
from statemachine.types import Input
from tests.simulation.cluster.scenario import TRIAL_CONFIG, build_game_config
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.world import World
from tests.support.deletions import confirm_deletion
from tests.support.extensions import ALL_POLICIES
from tests.support.state_machine import change_setting

RESOURCE = f"config/{TRIAL_CONFIG}"
CREATION = change_setting(RESOURCE, build_game_config(nodes=1, promote="test", has_stages=False))


class TrialUser:
    def __init__(self, world: World) -> None:
        self._world = world

    def act_at_random(self) -> None:
        world = self._world
        if RESOURCE not in world.state.settings:
            if world.is_due_at_random(mean_minutes=150):
                self._send(CREATION)
        elif world.is_due_at_random(mean_minutes=45):
            self._use_champion()
            # The user reads the listing for a while. After 10 minutes, the confirmation has expired.
            command = confirm_deletion(world.state, RESOURCE, stop=True)
            world.schedule(world.rng.choice((0, 2, 2, 12)), partial(self.delete_config, command))

    def _send(self, command: Command) -> bool:
        return self._world.request(command)

    def _use_champion(self) -> None:
        """Sometimes pin the champion for a while, or give it to an item that belongs to no config."""
        world = self._world
        champion = world.state.index.champions.get(TRIAL_CONFIG, "")
        if not champion or not world.is_stored(champion):
            return
        choice = world.rng.random()
        if choice < 0.2:
            self._send(KeepModel(champion, True))
            world.schedule(20, partial(self._send, KeepModel(champion, False)))
        elif choice < 0.6:
            name, inputs = f"report-{world.next_serial()}", (Input("weights", champion),)
            self._send(AddWork(name, "report", template="run", inputs=inputs, ttl_ms=HOUR_MS))

    def delete_config(self, command: DeleteResource) -> None:
        """Delete the config, and then deliver the commands that were on their way."""
        state = self._world.state
        decisions = (decision for policy, _ in ALL_POLICIES.values() for decision in policy(state))
        late_commands: list[Command] = [
            decision for decision in decisions if getattr(unwrap_command(decision), "config", "") == TRIAL_CONFIG
        ]
        # The queue is usually full, so the self-play controller rarely has a decision of its own at this moment.
        name = f"selfplay-{TRIAL_CONFIG}-{state.cluster.seq + 1}"
        late_commands.append(AddWork(name, "selfplay", TRIAL_CONFIG, template="run", params={"games": "50"}))
        if self._send(command):
            for late_command in (*late_commands, replace(CREATION, by=SEED_AUTHOR, expected_version=0)):
                self._world.cluster.apply(late_command)

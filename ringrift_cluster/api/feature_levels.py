"""Commands that the cluster's feature level does not allow yet, refused in the words of whoever asked for them."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from ringrift_cluster.api.call import Call
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.protocol.base import View
from statemachine.cluster.control import SUPPORTED_FEATURE_LEVEL
from statemachine.commands import Command, Effect, effect_of, kind_of, level_of
from statemachine.commands.artifacts import AddGames, RemoveArtifacts
from statemachine.commands.branches import EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.commands.orphans import RegisterOrphan
from statemachine.commands.plans import EndPlan, RecordMeeting, StartPlan
from statemachine.commands.populations import StartPopulation
from statemachine.commands.searches import EndSearch, StartSearch, TellCandidate
from statemachine.commands.work import AddWork2
from statemachine.replica import Consistency
from statemachine.settings import codec as settings_codec

#: what somebody wants with a command; those of the leader alone have no words
ASKED: dict[type[Struct], str] = {
    **dict.fromkeys((StartPlan, RecordMeeting, EndPlan), "a tournament or test of two players"),
    **dict.fromkeys((StartSearch, TellCandidate, EndSearch), "a search for parameters"),
    **dict.fromkeys((StartBranches, EndBranch, TakeOverBranch, TakeBackBranch), "a branch"),
    StartPopulation: "a population",
    VoidNodeMatches: "taking out the matches of a whole node",
    KeepModel: "keeping a model with its games",
    ReproduceModel: "making a model again",
    AddGames: "adding games",
    RemoveArtifacts: "removing files",
    RegisterOrphan: "registering files of another cluster",
}


def level_for(command: Command) -> int:
    """The feature level that a command needs, that of the group of settings included."""
    effect = effect_of(command)
    if isinstance(effect, ChangeSetting):
        return settings_codec.GROUP_LEVELS.get(effect.name.partition("/")[0], 1)
    return level_of(effect)


def asked_for(effect: Effect) -> str:
    if isinstance(effect, AddWork2):
        first = effect.takes[0]
        return f"the input {first.name!r} that the item {first.work!r} makes"
    if isinstance(effect, ChangeSetting):
        return (
            "renting a type again after its machines failed"
            if effect.name == "rentals"
            else f"the setting {effect.name}"
        )
    return ASKED.get(type(effect)) or f"the command {kind_of(effect)}"


async def too_early(call: Call, commands: Iterable[Command]) -> dict[int, str]:
    """Which commands need a higher level than the cluster has, by their places, and what to say about them."""
    state = call.services.replica.live_state()
    if state and state.cluster.feature_level >= SUPPORTED_FEATURE_LEVEL:
        return {}
    later = {place: command for place, command in enumerate(commands) if level_for(command) > 1}
    if not later or (state and state.cluster.feature_level >= max(map(level_for, later.values()))):
        return {}
    # This node may not have heard yet that the level was raised.
    level = await read_state(
        call, lambda state: state.cluster.feature_level, View(consistency=Consistency.LINEARIZABLE)
    )
    return {
        place: f"{asked_for(effect_of(command))} {level_sentence(level_for(command), level)}"
        for place, command in later.items()
        if level_for(command) > level
    }


def level_sentence(needed: int, level: int) -> str:
    """The end of a sentence about something that has to wait."""
    return (
        f"needs feature level {needed} and the cluster is at {level}; once every node runs a release that supports it, "
        f"raise it with `ringrift-node feature-level {level + 1}`"
    )

"""Rejects commands that require a higher feature level than the cluster has, naming the feature in user terms."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.protocol.base import View
from statemachine.cluster.control import SUPPORTED_FEATURE_LEVEL
from statemachine.commands import Command, Effect, command_wire_name, required_feature_level, unwrap_command
from statemachine.commands.artifacts import AddGames, AddModel, RemoveArtifacts
from statemachine.commands.branches import EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.commands.orphans import RegisterOrphan, RegisterOrphan2
from statemachine.commands.plans import EndPlan, RecordMeeting, StartPlan, StartPlan2
from statemachine.commands.populations import StartPopulation
from statemachine.commands.searches import EndSearch, StartSearch, StartSearch2, TellCandidate
from statemachine.commands.tokens import CreateEphemeralJoinToken, RevokeJoinToken
from statemachine.commands.work import AddWork, AddWork2
from statemachine.replica import Consistency
from statemachine.settings import codec as settings_codec

#: The user-facing feature that each command belongs to. Commands that only the leader proposes are not listed.
FEATURE_NAMES: dict[type[Struct], str] = {
    **dict.fromkeys((StartPlan, RecordMeeting, EndPlan), "a tournament or A/B test"),
    **dict.fromkeys((StartSearch, TellCandidate, EndSearch), "a parameter search"),
    **dict.fromkeys((StartBranches, EndBranch, TakeOverBranch, TakeBackBranch), "a branch"),
    StartPlan2: "a one-sided SPRT or a player with options",
    StartSearch2: "a search with confirmations, or with spaces or more than 32 characters in a parameter name",
    StartPopulation: "population-based training",
    VoidNodeMatches: "voiding all matches of a node",
    KeepModel: "pinning a model and its games",
    ReproduceModel: "reproducing a model",
    AddGames: "adding games",
    AddModel: "storing the file name of an imported model",
    CreateEphemeralJoinToken: "a join value",
    RevokeJoinToken: "revoking the nodes of a join token",
    RemoveArtifacts: "removing files",
    RegisterOrphan: "registering files of another cluster",
    RegisterOrphan2: "registering files of another cluster with their origins",
}


def required_level(command: Command) -> int:
    """Return the feature level that a command requires. A setting change requires the level of its group."""
    effect = unwrap_command(command)
    if isinstance(effect, ChangeSetting):
        return settings_codec.GROUP_LEVELS.get(effect.name.partition("/")[0], 1)
    return required_feature_level(effect)


def describe_feature(effect: Effect) -> str:
    if isinstance(effect, AddWork | StartSearch) and effect.asks_for_gang:
        return "running a work item on several nodes"
    if isinstance(effect, AddWork2):
        first = effect.takes[0]
        return f"using the output of work item {first.work!r} as the input {first.name!r}"
    if isinstance(effect, ChangeSetting):
        return (
            "re-enabling a machine type after launch failures"
            if effect.name == "rentals"
            else f"the setting {effect.name}"
        )
    return FEATURE_NAMES.get(type(effect)) or f"the command {command_wire_name(effect)}"


async def feature_level_errors(call: RequestContext, commands: Iterable[Command]) -> dict[int, str]:
    """Return an error message, by command index, for each command that requires a higher feature level."""
    state = call.services.replica.live_state()
    if state and state.cluster.feature_level >= SUPPORTED_FEATURE_LEVEL:
        return {}
    gated_commands = {index: command for index, command in enumerate(commands) if required_level(command) > 1}
    if not gated_commands or (
        state and state.cluster.feature_level >= max(map(required_level, gated_commands.values()))
    ):
        return {}
    # Use a linearizable read, because this node may not have applied a recent increase of the level yet.
    level = await read_state(
        call, lambda state: state.cluster.feature_level, View(consistency=Consistency.LINEARIZABLE)
    )
    return {
        index: f"{describe_feature(unwrap_command(command))} {level_required_message(required_level(command), level)}"
        for index, command in gated_commands.items()
        if required_level(command) > level
    }


def level_required_message(needed: int, level: int) -> str:
    """Return the end of an error message, which explains that a feature requires a higher feature level."""
    return (
        f"requires feature level {needed}, but the cluster is at level {level}; when every node runs a release that "
        f"supports it, raise the level with `ringrift-node feature-level {level + 1}`"
    )

"""Admits the commands of a request to the log. Every route and `POST /propose` pass through `admit_commands`."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.operations.cluster.feature_levels import require_feature_level_for_command
from ringrift_cluster.operations.permissions.authorization import Caller, authorize_command
from ringrift_cluster.operations.permissions.command_checks import check_command, require_open_match
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import AttributedCommand, Command, unwrap_command
from statemachine.commands.artifacts import AddGames, AddModel, RegisterArtifact
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.models import ReproduceModel
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.plans import RecordPlanGames, StartPlan
from statemachine.commands.sweeps import AddLines
from statemachine.commands.work import AddWork, RunCommand
from statemachine.errors import Code, Rejected
from statemachine.state import State
from statemachine.types import Scope

#: The commands that create a row with an origin, including their later versions.
_CREATING_COMMANDS = (
    AddWork,
    RunCommand,
    AddLines,
    ReproduceModel,
    StartGauntlet,
    StartPlan,
    RegisterArtifact,
    AddGames,
    AddModel,
)
_BY_ADMIN = RowOrigin(Creator.ADMIN, Purpose.REQUEST)
_BY_USER = RowOrigin(Creator.USER, Purpose.REQUEST)


def admit_commands(
    state: State | None, caller: Caller, commands: Iterable[Command], *, is_encoded: bool = False
) -> list[Command | Rejected]:
    """Return, for each command, the form to propose or the reason why it is refused.

    Raises Problem if the caller's token forbids one of the commands. An item must follow the items that it depends on.
    """
    decisions: list[Command | Rejected] = []
    refused_items: set[str] = set()
    for command in commands:
        try:
            admitted_command = admit_command(state, caller, command, is_encoded=is_encoded)
            if refused_items and isinstance(command, AddWork):
                _refuse_dependent_item(command, refused_items)
        except Problem as problem:
            if problem.code == "forbidden":
                raise
            decisions.append(Rejected(problem.code, problem.detail))
            if isinstance(command, AddWork):
                refused_items.add(command.work)
        else:
            decisions.append(admitted_command)
    return decisions


def _refuse_dependent_item(item: AddWork, refused_items: set[str]) -> None:
    for name in item.depends_on:
        if name in refused_items:
            raise Problem(Code.INVALID, f"the item depends on {name!r}, which was rejected")


def admit_command(state: State | None, caller: Caller, command: Command, *, is_encoded: bool = False) -> Command:
    """Return the form of a command to propose, which records who has sent it. Raises Problem if it is refused.

    `state` is None until the node has received it. `is_encoded` means that the command came through `POST /propose`,
    where an administrator may send any command, such as one that repairs the state.
    """
    if isinstance(command, AttributedCommand):
        # A follower has admitted the command already. The voter derives the creator again from the same token.
        if command.origin not in (_BY_ADMIN, _BY_USER):
            raise Problem(Code.INVALID, "the command states its origin, which only the cluster does; omit the origin")
        command = command.command
    effect = unwrap_command(command)
    command = authorize_command(state, caller, command)
    if state is not None and (caller.scope is Scope.SUBMIT or not is_encoded):
        check_command(state, effect)
        # A route has found the match itself, in a thread, because listing the matches of a large tournament is slow.
        if is_encoded and isinstance(effect, RecordPlanGames):
            require_open_match(state, effect)
    if isinstance(effect, _CREATING_COMMANDS):
        command = AttributedCommand(_BY_ADMIN if caller.scope is Scope.ADMIN else _BY_USER, command)
    if not is_encoded:
        # An older leader could not decode the command. The leader itself rejects an encoded command of a later level.
        require_feature_level_for_command(state, command)
    return command

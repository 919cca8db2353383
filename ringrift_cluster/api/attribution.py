"""Records who sent a request on the work items, tests and artifacts that the request creates."""

from __future__ import annotations

from ringrift_cluster.api.authorizer import Authorizer, Caller
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import AttributedCommand, Command, unwrap_command
from statemachine.commands.artifacts import AddGames, AddModel, RegisterArtifact
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.models import ReproduceModel
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.plans import StartPlan
from statemachine.commands.work import AddWork, RunCommand
from statemachine.errors import Code
from statemachine.types import Scope

#: The commands that create a row with an origin, including their later versions.
_CREATING_COMMANDS = (
    AddWork,
    RunCommand,
    ReproduceModel,
    StartGauntlet,
    StartPlan,
    RegisterArtifact,
    AddGames,
    AddModel,
)
_BY_ADMIN = RowOrigin(Creator.ADMIN, Purpose.REQUEST)
_BY_USER = RowOrigin(Creator.USER, Purpose.REQUEST)


def admit_command(authorizer: Authorizer | None, caller: Caller, command: Command) -> Command:
    """Authorize a request's command, and return the form to propose. Raises Problem if the command is refused."""
    if isinstance(command, AttributedCommand):
        # A follower has admitted the command already. The voter derives the creator again from the same token.
        if command.origin not in (_BY_ADMIN, _BY_USER):
            raise Problem(Code.INVALID, "the command states its origin, which only the cluster does; omit the origin")
        command = command.command
    if authorizer is not None:
        command = authorizer.authorize_command(caller, command)
    if not isinstance(unwrap_command(command), _CREATING_COMMANDS):
        return command
    return AttributedCommand(_BY_ADMIN if caller.scope is Scope.ADMIN else _BY_USER, command)

"""Decides whether the caller's token permits a command, or the reading of a secret."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NoReturn

from ringrift_cluster.operations.permissions.code_selection import (
    UnknownTemplateError,
    UnknownWorkItemError,
    explain_why_command_needs_admin,
)
from ringrift_cluster.operations.permissions.command_checks import check_command
from ringrift_cluster.operations.permissions.submit_limits import explain_why_command_exceeds_submit_scope
from ringrift_cluster.protocol.problems import Problem
from statemachine.cluster.tokens import GRANTS, node_token_name
from statemachine.commands import Effect, SignedCommand, UnattributedCommand, unwrap_command
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.cluster import RecordAuditEvent
from statemachine.commands.jobs import RenewJobs
from statemachine.commands.peers import DrainGpu, RecordHeartbeats
from statemachine.commands.tokens import RedeemToken, SetNodeKey
from statemachine.errors import Code
from statemachine.schema.artifacts import STORE
from statemachine.state import State
from statemachine.types import Scope
from statemachine.work.secret_access import list_secret_ids_of_node


@dataclass(frozen=True, slots=True)
class Caller:
    """The identity of a request's token. If `peer` is set, the token may report only for that node."""

    name: str
    scope: Scope
    peer: str = ""


def authorize_command(state: State | None, caller: Caller, command: UnattributedCommand) -> UnattributedCommand:
    """Authorize a command and return the form to propose. Operator commands are signed with the token's name.

    Raises Problem `forbidden` if the token lacks the required scope, if the command chooses code or decides a
    test and the token is not an administrator's, or if the command reports for a node other than the token's.
    """
    if not caller.name:
        return command
    effect = unwrap_command(command)
    required_scope = effect.required_scope
    if required_scope not in GRANTS[caller.scope]:
        _forbid(caller, f"has scope {caller.scope}, but {effect.__struct_config__.tag} requires scope {required_scope}")
    if isinstance(command, SignedCommand) and command.by != caller.name:
        _forbid(caller, f"cannot sign a command as {command.by!r}")
    if isinstance(effect, RecordAuditEvent) and effect.by != caller.name:
        _forbid(caller, f"cannot record an action as {effect.by!r}")
    if isinstance(effect, RedeemToken) and caller.scope is Scope.JOIN and effect.join != caller.name:
        _forbid(caller, f"cannot redeem the join token {effect.join!r}")
    if required_scope is Scope.SUBMIT and caller.scope is not Scope.ADMIN:
        _check_submit_limits(_require_state(state), caller, effect)
    if caller.peer:
        _check_node_acts_for_itself(_require_state(state), caller, effect)
    # A node may drain its own GPUs. Any other caller that drains a GPU is an operator.
    is_operator_command = required_scope is Scope.ADMIN or (isinstance(effect, DrainGpu) and not caller.peer)
    if is_operator_command and not isinstance(command, SignedCommand):
        return SignedCommand(caller.name, command)
    return command


def authorize_secret_read(state: State, caller: Caller, secret_ids: Iterable[str]) -> None:
    """Raise Problem unless the caller is an administrator, or a node whose programs use all of these secrets."""
    if caller.scope is not Scope.ADMIN and (
        refused_ids := set(secret_ids) - list_secret_ids_of_node(state, caller.peer)
    ):
        _forbid(
            caller,
            f"cannot read the secret {min(refused_ids)}, because no job of node {caller.peer!r} uses it; "
            f"use a token with scope {Scope.ADMIN}",
        )


def _forbid(caller: Caller, reason: str) -> NoReturn:
    raise Problem("forbidden", f"token {caller.name!r} {reason}")


def _require_state(state: State | None) -> State:
    if state is None:
        raise Problem("not_ready", "this node has not received the cluster state yet; retry shortly")
    return state


def _check_submit_limits(state: State, caller: Caller, effect: Effect) -> None:
    """Raise Problem if a command chooses which code runs or decides for the leader, or if this node cannot tell."""
    try:
        selection = explain_why_command_needs_admin(state, effect)
    except UnknownTemplateError as error:
        check_command(state, effect)  # If the command names the template itself, this error suggests similar names.
        message = f"the setting template/{error} does not exist on this node; check the name, or retry if it is new"
        raise Problem(Code.NOT_FOUND, message) from None
    except UnknownWorkItemError as error:
        message = f"no work item {str(error)!r} is known on this node; check the ID, or retry if the item is new"
        raise Problem(Code.NOT_FOUND, message) from None
    if selection:
        reason = f"choosing which code runs requires scope {Scope.ADMIN}: {selection}"
    elif action := explain_why_command_exceeds_submit_scope(state, effect):
        reason = f"{action} requires scope {Scope.ADMIN}"
    else:
        return
    _forbid(caller, f"has scope {caller.scope}, but {reason}; change the request, or ask an administrator to send it")


def _check_node_acts_for_itself(state: State, caller: Caller, effect: Effect) -> None:
    """Raise Problem if a command reports for another node, except for an SSH host whose gateway is the caller."""
    for peer in _find_nodes_command_acts_for(state, effect, caller.peer):
        if peer != caller.peer and ((host := state.host(peer)) is None or host.gateway != caller.peer):
            _forbid(caller, f"belongs to node {caller.peer!r} and cannot act for {peer!r}")
    # A key outlives any other token of the same node, such as that of an external worker.
    if isinstance(effect, SetNodeKey) and caller.name != node_token_name(effect.peer):
        _forbid(caller, f"cannot set the key of the token {node_token_name(effect.peer)!r}")


def _find_nodes_command_acts_for(state: State, effect: Effect, node: str) -> Iterable[str]:
    """Return the nodes that a command reports for: those that it identifies, or those that run its jobs.

    Any node with access to an object store may report that store's contents.
    """
    match effect:
        case RecordHeartbeats(beats=beats):
            return [beat.peer for beat in beats]
        case RenewJobs(jobs=renewals):
            return _find_nodes_running_jobs(state, (renewal.job for renewal in renewals))
        case AddHolder(peer=store) | DropHolder(peer=store) if store.startswith(STORE):
            return () if node in state.index.store_nodes.get(store, ()) else (store,)
    # If a command has a `by` field, that field identifies the reporter and `peer` refers to another node.
    reporter = getattr(effect, "by", "") or getattr(effect, "peer", "")
    return [reporter] if reporter else _find_nodes_running_jobs(state, [getattr(effect, "job", "")])


def _find_nodes_running_jobs(state: State, jobs: Iterable[str]) -> list[str]:
    """Unknown jobs are skipped, because the state machine checks their fencing tokens."""
    return [row.peer for row in map(state.jobs.get, jobs) if row is not None]

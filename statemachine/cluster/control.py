"""Cluster-wide transitions: the clock, settings, pausing, voters and idempotent requests."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from statemachine.accounting import prices
from statemachine.accounting.initial_sizes import record_initial_sizes
from statemachine.cluster import outside_changes, pinned_versions, tombstones
from statemachine.cluster.active_time import update_active_time_of_all_configs
from statemachine.cluster.stage_needs import update_needs_of_unfinished_items
from statemachine.commands import Command, IdempotentCommand, command_wire_name, unwrap_command
from statemachine.commands.cluster import ChangeSetting, ConfigureVoters, PauseCluster, RecordAuditEvent
from statemachine.commands.configs import ChangeConfig
from statemachine.errors import Code, Done, Refused
from statemachine.feature_levels import EVENT_DETAILS, INITIAL_LEVELS, PROGRESS_TIMES
from statemachine.schema.cluster import VOTERS_KEY, Cluster, Request, Setting, Voters
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn

#: The cluster clock never moves further than this in one entry.
MAX_STEP_MS = 2_000
#: The audit event that records which token was used for a command.
OPERATOR_ACTED = "OperatorActed"

_results = msgspec.msgpack.Decoder(Done)


def emit_operator_audit_event(txn: Txn, by: str, cmd: Struct) -> None:
    """Emit the audit event for an operator's command. The command's first field identifies its target."""
    target = str(getattr(cmd, cmd.__struct_fields__[0]))
    txn.emit(OPERATOR_ACTED, by, act=str(cmd.__struct_config__.tag), target=target)


@handles(RecordAuditEvent)
def record_audit_event(txn: Txn, cmd: RecordAuditEvent) -> bool:
    txn.emit(OPERATOR_ACTED, cmd.by, act=cmd.act, target=cmd.target)
    return True


def advance_clock(cluster: Cluster, term: int, elapsed_ms: int) -> Cluster:
    """Advance the cluster clock by the time between a leader's timestamp and that leader's previous timestamp.

    A timestamp from an older term is ignored. The first timestamp of a term does not advance the clock, because the
    clock stops while there is no leader. One step is at most `MAX_STEP_MS`.

    In a cluster that records the gaps of its clock, the first timestamp advances the clock by up to 1 ms, so that the
    entries before and after a gap have different times.
    """
    if term < cluster.clock_term:
        return cluster
    if term > cluster.clock_term:
        first_step = min(elapsed_ms, 1) if cluster.wall_clock else 0
        return replace(cluster, clock_ms=cluster.clock_ms + first_step, clock_term=term, clock_elapsed_ms=elapsed_ms)
    step = elapsed_ms - cluster.clock_elapsed_ms
    if step <= 0:
        return cluster
    return replace(cluster, clock_ms=cluster.clock_ms + min(step, MAX_STEP_MS), clock_elapsed_ms=elapsed_ms)


@handles(ChangeSetting)
def change_setting(txn: Txn, cmd: ChangeSetting) -> dict[str, Any]:
    is_removal = not cmd.value and settings_codec.is_removable(cmd.name, txn.cluster.feature_level)
    try:
        value = "" if is_removal else settings_codec.canonical_json(cmd.name, cmd.value, txn.cluster.feature_level)
    except ValueError as error:
        raise Refused(Code.INVALID, str(error)) from None
    if cmd.name.removeprefix("config/") in txn.branches.rows:
        raise Refused(Code.CONFLICT, f"setting {cmd.name!r} conflicts with a branch of that name; choose another name")
    tombstones.refuse_setting_of_deleted_resource(txn.state, cmd)
    old = txn.settings.get(cmd.name)
    version = old.version if old else 0
    if cmd.expected_version not in (-1, version):
        raise Refused(
            Code.CONFLICT,
            f"setting {cmd.name!r} is at version {version}, not {cmd.expected_version}; read it again and retry",
        )
    if is_removal:
        if old is not None:
            txn.settings.delete(cmd.name)
            prices.update_histories_after_setting_change(txn, cmd.name, value)
            txn.emit("SettingRemoved", cmd.name, by=cmd.by)
        return {"version": 0}
    if old is not None and old.value == value:
        return {"version": version}
    pinned_versions.refuse_removal_of_pinned_version(txn.state, cmd.name, value)
    update_needs_of_unfinished_items(txn, cmd.name, value)
    record_initial_sizes(txn, cmd.name, value)
    sides = outside_changes.read_sides(txn, cmd.name)
    txn.settings.put(cmd.name, Setting(cmd.name, value, version + 1, cmd.by, txn.now_ms))
    outside_changes.record_setting_changes(txn, cmd.name, sides)
    prices.update_histories_after_setting_change(txn, cmd.name, value)
    fields = (
        _format_changed_setting_fields(old.value, value)
        if old is not None and txn.cluster.supports(EVENT_DETAILS)
        else ""
    )
    txn.emit("SettingChanged", cmd.name, version=str(version + 1), by=cmd.by, fields=fields)
    return {"version": version + 1} | outside_changes.name_changed_experiments(txn)


def _format_changed_setting_fields(old: str, new: str) -> str:
    before, after = msgspec.json.decode(old), msgspec.json.decode(new)
    return ",".join(sorted(name for name in before.keys() | after.keys() if before.get(name) != after.get(name)))


def undecodable_setting_error(commands: Iterable[Command]) -> str:
    """Return the error for the first setting change that this release cannot decode, or an empty string."""
    for effect in map(unwrap_command, commands):
        try:
            if isinstance(effect, ChangeSetting) and (effect.value or not settings_codec.is_removable(effect.name)):
                settings_codec.decode_setting_json(effect.name, effect.value)
            elif isinstance(effect, ChangeConfig) and effect.value:
                settings_codec.decode_setting_json(f"config/{effect.config}", effect.value)
        except ValueError as error:
            return str(error)
    return ""


@handles(PauseCluster)
def set_cluster_paused(txn: Txn, cmd: PauseCluster) -> bool:
    cluster = txn.cluster
    if cluster.paused != cmd.paused:
        txn.cluster = replace(cluster, paused=cmd.paused, pause_reason=cmd.reason if cmd.paused else "")
        if not cmd.paused and cluster.supports(PROGRESS_TIMES):
            txn.cluster = replace(txn.cluster, resumed_at_ms=txn.now_ms)
        update_active_time_of_all_configs(txn)
        txn.emit("ClusterPaused" if cmd.paused else "ClusterResumed", "cluster", reason=cmd.reason)
    return cmd.paused


@handles(ConfigureVoters)
def configure_voters(txn: Txn, cmd: ConfigureVoters) -> int:
    before = {v.node: v for v in txn.state.voters.voters}
    after = {v.node: v for v in cmd.voters}
    if not before and txn.cluster.supports(INITIAL_LEVELS):
        # The first configuration creates the cluster. A restored or recovered cluster already has a voter.
        txn.cluster = replace(txn.cluster, initial_level=txn.cluster.feature_level)
    for node in sorted(before.keys() | after.keys()):
        old, new = before.get(node), after.get(node)
        if new is None:
            txn.emit("VoterRemoved", node)
        elif old is None or old.log_id not in ("", new.log_id):
            txn.emit("VoterAdded", node, raft=new.raft, log=new.log_id)
    txn.voters.put(VOTERS_KEY, Voters(txn.index, cmd.request, cmd.voters))
    return txn.index


def nodes_below_feature_level(state: State, level: int) -> list[Peer]:
    """Return the nodes whose release does not support a feature level, excluding dead non-voting nodes."""
    voters = {v.node for v in state.voters.voters}
    return [
        row
        for peer, row in state.peers.items()
        if row.facts.feature_level < level and (row.status is not PeerStatus.DEAD or peer in voters)
    ]


def stored_request_result(txn: Txn, cmd: IdempotentCommand) -> Done | None:
    """Return the stored result of an earlier command with this request ID, or None."""
    row = txn.requests.get(cmd.request)
    if row is None:
        return None
    if row.kind != command_wire_name(cmd.command):
        raise Refused(Code.CONFLICT, f"request ID {cmd.request!r} was already used for {row.kind}; choose another ID")
    return _results.decode(row.result)


def refuse_expired_request(txn: Txn, cmd: IdempotentCommand) -> None:
    if cmd.expires_at_ms <= txn.now_ms:
        raise Refused(
            Code.EXPIRED,
            f"request {cmd.request!r} expired at {cmd.expires_at_ms} ms on the cluster clock (now {txn.now_ms} ms); "
            "check whether it took effect, and if not, send it again with a new ID",
        )
    if len(txn.requests) >= txn.state.limits.requests:
        raise Refused(Code.LIMIT, f"too many stored request IDs (limit {txn.state.limits.requests}); try again later")


def store_request_result(txn: Txn, cmd: IdempotentCommand, result: Done) -> None:
    row = Request(cmd.request, cmd.expires_at_ms, msgspec.msgpack.encode(result), command_wire_name(cmd.command))
    txn.requests.put(cmd.request, row)


def delete_expired_request(txn: Txn, row: Request) -> None:
    txn.requests.delete(row.request)

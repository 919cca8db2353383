"""`StateMachine` applies committed log entries to the state, with the same result on every replica.

A refused command changes nothing, and its result is `Rejected`. A transition that fails because of a bug is rolled
back, and its result is `internal_error`. Only `Halt` and memory or operating system errors propagate from `apply`.
"""

from __future__ import annotations

import hashlib
import traceback
from collections.abc import Sequence
from typing import Any, get_args

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

# Importing a module registers its transitions. The other modules with transitions are imported by name below.
import statemachine.artifacts.imported_models
import statemachine.artifacts.registry
import statemachine.artifacts.removals
import statemachine.cluster.clock_gaps
import statemachine.deletion.resources
import statemachine.evaluation.gauntlets
import statemachine.evaluation.matches
import statemachine.evaluation.plans
import statemachine.evaluation.withdrawals
import statemachine.experiments.branches
import statemachine.experiments.growth
import statemachine.experiments.populations
import statemachine.experiments.searches
import statemachine.jobs.checkpoint_reports
import statemachine.jobs.completion
import statemachine.jobs.exclusions
import statemachine.jobs.input_waits
import statemachine.jobs.line_reports
import statemachine.jobs.output_uploads
import statemachine.jobs.replacements
import statemachine.jobs.results
import statemachine.models.registry
import statemachine.models.reproductions
import statemachine.models.trends
import statemachine.upgrades
import statemachine.work.assignment
import statemachine.work.config_controls
import statemachine.work.gang_placement
import statemachine.work.manual_retries
import statemachine.work.sweeps  # noqa: F401
from statemachine.artifacts import orphans, result_archives
from statemachine.cluster import control as cluster_control
from statemachine.cluster import secrets, tokens
from statemachine.cluster.tombstones import RECOVERY_FENCE_JUMP
from statemachine.commands import AttributedCommand, Command, IdempotentCommand, SignedCommand
from statemachine.deletion import details
from statemachine.entries import ENTRY_FORMAT, Entry, decode_entry
from statemachine.errors import Code, Done, Halt, Refused, Rejected, Result
from statemachine.feature_levels import (
    EARLIER_CLUSTER_IDS,
    EXPIRING_DETAILS,
    KEPT_RESULTS,
    SUPPORTED_FEATURE_LEVEL,
    VOTER_SECRETS,
)
from statemachine.jobs import lifecycle as job_lifecycle
from statemachine.jobs.lifecycle import grant_full_leases_after_restore
from statemachine.models import line_recovery
from statemachine.nodes import membership
from statemachine.schema.cluster import VOTERS_KEY, Voters
from statemachine.state import State
from statemachine.transitions import HANDLERS as HANDLERS
from statemachine.transitions import Handler, check_transitions_match_commands, handles
from statemachine.txn import Txn
from statemachine.types import VoterInfo
from statemachine.work import command_runs
from statemachine.work import retention as work_retention


@handles(IdempotentCommand)
def run_idempotently(txn: Txn, cmd: IdempotentCommand, by: str = "") -> Any:
    """Run a command at most once per request ID. Its writes and its stored result are committed atomically."""
    stored_result = cluster_control.stored_request_result(txn, cmd)
    if stored_result is not None:
        return stored_result.value
    cluster_control.refuse_expired_request(txn, cmd)
    value = HANDLERS[type(cmd.command)](txn, cmd.command)
    if by:
        cluster_control.emit_operator_audit_event(txn, by, cmd.command)
    cluster_control.store_request_result(txn, cmd, Done(value))
    return value


@handles(SignedCommand)
def run_with_audit_event(txn: Txn, cmd: SignedCommand) -> Any:
    """Run a command and emit an audit event that identifies its token, unless the command is refused or a duplicate."""
    if isinstance(cmd.command, IdempotentCommand):
        return run_idempotently(txn, cmd.command, cmd.by)
    value = HANDLERS[type(cmd.command)](txn, cmd.command)
    if cmd.by:
        cluster_control.emit_operator_audit_event(txn, cmd.by, cmd.command)
    return value


@handles(AttributedCommand)
def run_with_origin(txn: Txn, cmd: AttributedCommand) -> Any:
    txn.origin = cmd.origin
    try:
        return HANDLERS[type(cmd.command)](txn, cmd.command)
    finally:
        txn.origin = UNSET


check_transitions_match_commands(get_args(Command))

DEADLINE_HANDLERS: dict[str, Handler] = {
    "peers": membership.handle_node_deadline,
    "work": result_archives.handle_item_deadline,
    "jobs": job_lifecycle.handle_job_deadline,
    "requests": cluster_control.delete_expired_request,
    "tokens": tokens.handle_token_deadline,
}

#: Maximum number of expired deadlines handled per entry. The rest are handled by the next entry.
MAX_DEADLINES_PER_ENTRY = 1_000
#: Maximum number of work items per entry that are deleted because of `retention.pipeline_items`.
MAX_SURPLUS_ITEMS_PER_ENTRY = 100

#: Maximum number of recorded earlier cluster IDs. The cluster row is hashed with every entry, so it must stay small.
MAX_EARLIER_IDS = 16

_encode = msgspec.msgpack.Encoder().encode


class StateMachine:
    """The state, its position in the log, and `chain`, the running digest of everything that has been applied.

    `chain` is the SHA-256 digest of (previous chain, index, writes in order, results). Two replicas with different
    chains at the same index have diverged. The digest covers new rows in full, but only the changed fields of updated
    rows. It covers only the code of a refusal, because the message may differ between releases.
    """

    def __init__(self) -> None:
        self.state = State()
        self.index = 0
        self.term = 0
        self.chain = bytes(32)
        #: The number of transitions that failed because of a bug, and the location of the last failure.
        self.internal_errors = 0
        self.last_internal_error = ""
        #: The commands of the last entry that had secret values, by position, in the form that followers receive.
        self.concealed_commands: dict[int, Command] = {}
        #: The number of refused commands in the current entry.
        self._refusals = 0
        self._txn = Txn(self.state)

    def apply(self, index: int, term: int, entry: bytes | Entry) -> list[Result]:
        """Apply one committed entry, encoded or decoded, and return one result per command.

        Raises Halt if the entry cannot be read (because another release wrote it) or is out of order.
        """
        if index <= self.index:
            raise Halt(f"cannot apply entry {index} after entry {self.index}: the log index must increase")
        try:
            decoded = entry if isinstance(entry, Entry) else decode_entry(entry)
        except msgspec.MsgspecError as error:
            raise Halt(f"this release cannot read entry {index} of term {term}: {error}; upgrade this node") from error
        if decoded.format != ENTRY_FORMAT:
            raise Halt(f"entry {index} has format {decoded.format}, but {ENTRY_FORMAT} is required; upgrade this node")
        if self.state.cluster.feature_level > SUPPORTED_FEATURE_LEVEL:
            # A newer release may have accepted a setting that this release would refuse, so continuing would diverge.
            setting_error = cluster_control.undecodable_setting_error(decoded.commands)
            if setting_error:
                raise Halt(f"this release cannot read entry {index} of term {term}: {setting_error}; upgrade this node")
        self._advance_clock(index, decoded.clock_term, decoded.elapsed_ms)
        self._refusals = 0
        results = self._run_commands(decoded.commands)
        digested_results: Sequence[object] = results
        if self._refusals:
            digested_results = [result.code if type(result) is Rejected else result for result in results]
        self.chain = hashlib.sha256(self.chain + _encode((index, self._txn.finish(), digested_results))).digest()
        self.index = index
        self.term = term
        return results

    def _run_commands(self, commands: Sequence[Command]) -> list[Result]:
        txn, run = self._txn, self._run_transaction
        self.concealed_commands = {}
        results: list[Result] = []
        for command in commands:
            public = command
            # An earlier command of the same entry may have raised the level.
            if type(command) not in secrets.FREQUENT_PUBLIC_COMMANDS and txn.cluster.feature_level >= VOTER_SECRETS:
                public = secrets.conceal_command(txn, command)
                if public is not command:
                    self.concealed_commands[len(results)] = public
            results.append(run(HANDLERS[type(public)], public))
        return results

    def retire(self) -> None:
        """Let the state be freed with its last reader. No entry can be applied afterwards.

        A node excludes its state from garbage collection, so the reference cycles must be broken here.
        """
        self.state.index.updaters.clear()
        self._txn.remove_callbacks()

    def begin_new_cluster(self, cluster_id: str, voter: VoterInfo, why: str, previous_id: str = "") -> None:
        """Convert the state into that of a new single-voter cluster at the same index, after a recovery.

        Fencing tokens skip ahead, so that no token of the old cluster is issued again. Active jobs remain until their
        leases expire on the cluster clock, which does not advance until there is a leader. From this point on, the
        digest differs from that of the old cluster, whose ID is `previous_id`.
        """
        txn = self._txn
        txn.begin(self.index, self.state.cluster)
        txn.fence += RECOVERY_FENCE_JUMP
        if previous_id and txn.cluster.supports(EARLIER_CLUSTER_IDS):
            earlier_ids = (*(txn.cluster.earlier_ids or ()), previous_id)
            txn.cluster = replace(txn.cluster, earlier_ids=earlier_ids[-MAX_EARLIER_IDS:])
        orphans.mark_nodes_as_owing_orphan_reports(txn)
        line_recovery.record_restore(txn)
        grant_full_leases_after_restore(txn)
        command_runs.cancel_unstarted_commands_after_restore(txn)
        txn.voters.put(VOTERS_KEY, Voters(self.index, "", (voter,)))
        txn.emit("ClusterBegunAnew", cluster_id, voter=voter.node, why=why)
        txn.commit()
        self.chain = hashlib.sha256(self.chain + _encode((cluster_id, txn.finish()))).digest()

    def _advance_clock(self, index: int, term: int, elapsed_ms: int) -> None:
        """Advance the cluster clock, then handle the rows whose deadlines have passed, and apply the retention."""
        state = self.state
        before = state.cluster
        after = cluster_control.advance_clock(before, term, elapsed_ms)
        self._txn.begin(index, after)
        if after.clock_ms == before.clock_ms:
            return
        queue = state.index
        handled = 0
        stuck: list[tuple[int, str, str]] = []
        while handled < MAX_DEADLINES_PER_ENTRY and (head := queue.pop_due_entry(after.clock_ms)) is not None:
            due, table, key = head
            if self.state.row_deadline_ms(table, key) == due:
                handled += 1
                self._run_transaction(DEADLINE_HANDLERS[table], state.tables[table][key])
            actual_due = self.state.row_deadline_ms(table, key)
            if actual_due == due:
                # The deadline did not change. Retry the row with the next entry, so that it does not block other rows.
                stuck.append(head)
            else:
                # The row was not due yet, or it has a new deadline.
                queue.schedule(table, key, actual_due)
        for due, table, key in stuck:
            queue.schedule(table, key, due)
        if queue.finished_routine_items:
            for item in work_retention.list_surplus_items(state, after.clock_ms, MAX_SURPLUS_ITEMS_PER_ENTRY):
                self._run_transaction(work_retention.delete_surplus_item, item)
        is_pass_due = after.clock_ms // details.PASS_INTERVAL_MS > before.clock_ms // details.PASS_INTERVAL_MS
        if is_pass_due and after.supports(EXPIRING_DETAILS):
            self._run_transaction(details.delete_expired_details, after.clock_ms)
        if is_pass_due and after.supports(KEPT_RESULTS):
            self._run_transaction(result_archives.forget_replaced_lost_archives, after.clock_ms)
        if after.clock_ms // secrets.DELETION_INTERVAL_MS > before.clock_ms // secrets.DELETION_INTERVAL_MS:
            secrets.delete_unused_secrets(state)

    def _run_transaction(self, handler: Handler, argument: object) -> Result:
        txn = self._txn
        try:
            value = handler(txn, argument)
        except Refused as refused:
            txn.rollback()
            self._refusals += 1
            return Rejected(refused.code, refused.detail)
        except MemoryError, OSError:
            raise
        except Exception as error:  # noqa: BLE001 - roll back and count the failure, so that later entries still apply
            txn.rollback()
            self._refusals += 1
            self.internal_errors += 1
            summary = f"{type(argument).__name__} failed with {type(error).__name__}"
            *_, frame = traceback.extract_tb(error.__traceback__)
            file = frame.filename.rpartition("/")[2]
            self.last_internal_error = f"{summary} in {frame.name}, line {frame.lineno} of {file}"
            return Rejected(Code.INTERNAL, f"{summary}; nothing was changed")
        txn.commit()
        return Done(value)

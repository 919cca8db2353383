"""Executes a scaling plan: updates the inventory, and launches and terminates machines through the provider.

A machine's name is recorded in the cluster state before the provider is called, so a new leader can finish what its
predecessor started. Only machines that the inventory marks as rented are ever terminated.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from msgspec import UNSET
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.costs import get_node_join_timeout_ms
from ringrift_cluster.extensions.autoscaler.instances import (
    DrainNodeStep,
    ProviderCall,
    ProviderInstance,
    RecordNodeDepartureStep,
    RemoveFromInventoryStep,
    Step,
    StopManagingMachineStep,
    TerminateMachineStep,
    UpdateInventoryEntryStep,
)
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer
from ringrift_cluster.extensions.autoscaler.provider import (
    LaunchRequest,
    MachineTypeUnavailable,
    Provider,
    ProviderFailed,
)
from ringrift_cluster.extensions.autoscaler.reconcile import PILOT_TOKEN_PREFIX, ScalingPlan
from ringrift_cluster.extensions.autoscaler.state_writer import ScalingStateWriter
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from ringrift_cluster.supervise import CommandRejected
from statemachine.commands.peers import DrainPeer, LeavePeer, RemovePeer
from statemachine.commands.tokens import CreateEphemeralJoinToken, CreateToken, RevokeToken
from statemachine.nodes.rentals import machine_name_prefix
from statemachine.replica import Replica, ReplicaError
from statemachine.settings import Autoscaling, Machine, Rented
from statemachine.types import Scope

log = logging.getLogger("ringrift.scaling")

#: Delay before a machine type that failed to launch is tried again.
SOLD_OUT_RETRY_S = 600.0


@dataclass(frozen=True)
class AutoscalerNodeSettings:
    """The connection details that are passed to new nodes, and this node's overrides of the autoscaling setting."""

    #: Returns the voters in the format of `--cluster`.
    cluster: Callable[[], tuple[str, ...]]
    tls_ca: str = ""
    #: Whether nodes need a token to join.
    requires_join_token: bool = False
    min_nodes: int | None = None
    max_nodes: int | None = None
    dry_run: bool | None = None

    def apply_policy_overrides(self, setting: Autoscaling) -> Autoscaling:
        """Return the cluster's autoscaling setting with this node's overrides applied."""
        overrides = {"min_nodes": self.min_nodes, "max_nodes": self.max_nodes, "dry_run": self.dry_run}
        return replace(setting, **{name: value for name, value in overrides.items() if value is not None})


class ScalingPlanExecutor:
    """Executes scaling plans, and records the outcomes that the next plan depends on."""

    def __init__(
        self,
        replica: Replica,
        writer: ScalingStateWriter,
        access: AutoscalerNodeSettings,
        monotonic_s: Callable[[], float],
        fresh_name: Callable[[], str],
    ) -> None:
        self._replica = replica
        self._writer = writer
        self._access = access
        self._monotonic_s = monotonic_s
        self._fresh_name = fresh_name
        #: The most recent provider call for each machine. A running call continues if this node loses leadership.
        self.calls: dict[str, ProviderCall] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self.reset_leader_state()

    def reset_leader_state(self) -> None:
        """Reset the in-memory state to that of a new leader."""
        #: Time of the most recent termination, or the time at which this node became the leader; -1 before a poll.
        self.last_termination_ms = -1
        #: Machine types that failed to launch, with the time until which each is skipped and the error.
        self._launch_failures: dict[str, tuple[float, str]] = {}
        #: The rejection of the latest launch's join token, and the time until which it counts as a failure.
        self._token_rejection: tuple[float, CommandRejected] | None = None

    def get_recent_token_rejection(self) -> CommandRejected | None:
        """Return why launches fail. The polls between two failed launches must not count as successes."""
        until_s, rejection = self._token_rejection or (0.0, None)
        return rejection.with_traceback(None) if rejection and until_s > self._monotonic_s() else None

    def get_unavailable_machine_types(self) -> dict[str, str]:
        """Return the error of each machine type that is skipped because it has recently failed to launch."""
        now_s = self._monotonic_s()
        return {name: error for name, (until_s, error) in self._launch_failures.items() if until_s > now_s}

    def prune_finished_provider_calls(self, plan: ScalingPlan) -> None:
        """Forget the finished provider calls for machines that are no longer in the inventory."""
        self.calls = {name: call for name, call in self.calls.items() if name in plan.rented or call.ended_ms is None}

    async def execute_plan(self, provider: Provider, policy: Autoscaling, plan: ScalingPlan, *, may_rent: bool) -> None:
        """Execute a plan. A change that loses to a concurrent update is planned again in the next poll."""
        writer = self._writer
        for name, machine in plan.reappeared.items():
            log.warning("event=machine_returned machine=%s type=%s", name, machine.rented and machine.rented.type)
            await writer.replace_inventory_entry(name, machine, None)
        for name, step in plan.steps.items():
            await self._execute_machine_step(provider, name, plan.rented[name], step)
        for name, reason in plan.decision.end.items():
            await self._mark_machine_for_termination(name, plan.rented[name], reason)
        for token in plan.obsolete_tokens:
            await writer.propose_command(RevokeToken(token, "its machine no longer exists"))
        for node in plan.obsolete_nodes:
            await writer.propose_command(RemovePeer(node, "its machine no longer exists"))
        # Launch last, so that a leader crash cannot leave both a machine and its replacement running.
        if may_rent:
            for offer in plan.decision.rent:
                await self._rent_machine(provider, policy, offer)

    async def _mark_machine_for_termination(self, name: str, machine: Machine, reason: str) -> None:
        terms = replace(_get_rental_terms(machine), ending=reason, ended_by="autoscaler", may_lose_files=False)
        if await self._writer.replace_inventory_entry(name, replace(machine, rented=terms), machine):
            self.last_termination_ms = self._replica.status().clock_ms
            log.info("event=machine_ending machine=%s reason=%s", name, reason)

    async def _rent_machine(self, provider: Provider, policy: Autoscaling, offer: MachineOffer) -> None:
        """Add a new machine to the inventory, then ask the provider to create it."""
        status = self._replica.status()
        name = f"{machine_name_prefix(status.cluster_id)}{self._fresh_name()}"
        exact_price = offer.price_per_hour or UNSET
        machine = Machine(rented=Rented(offer.type, offer.cents, status.clock_ms, price_per_hour=exact_price))
        if await self._writer.replace_inventory_entry(name, machine, None):
            log.info("event=machine_wanted machine=%s type=%s cents=%d", name, offer.type, offer.cents)
            self._start_provider_call(
                name, "create", lambda: self._create_machine(provider, policy, name, machine, offer)
            )

    async def _execute_machine_step(self, provider: Provider, name: str, machine: Machine, step: Step) -> None:
        """Execute the next step for a machine."""
        match step:
            case UpdateInventoryEntryStep(changed):
                await self._writer.replace_inventory_entry(name, changed, machine)
            case DrainNodeStep(reason, deadline_ms):
                log.info("event=machine_waits machine=%s reason=%s", name, reason)
                drain_reason = "its machine is being terminated"
                command = DrainPeer(peer=name, drain=True, reason=drain_reason, deadline_ms=deadline_ms)
                await self._writer.propose_command(command)
            case RecordNodeDepartureStep(incarnation, reason):
                await self._writer.propose_command(LeavePeer(name, incarnation, reason))
            case TerminateMachineStep(machines):
                self._start_provider_call(name, "destroy", lambda: self._terminate_machines(provider, machines))
            case RemoveFromInventoryStep():
                await self._remove_machine_from_inventory(name, machine)
            case StopManagingMachineStep():
                log.warning("event=machine_disowned machine=%s id=%s", name, machine.provider_id)
                await self._writer.replace_inventory_entry(name, None, machine)

    def _start_provider_call(self, name: str, verb: str, call: Callable[[], Awaitable[None]]) -> None:
        """Run a provider call in the background, because it may take minutes."""

        async def run_and_record_call() -> None:
            failure = ""
            created_nothing = False
            try:
                await call()
            except (ReplicaError, CommandRejected, ProviderFailed) as error:
                failure = str(error)
                created_nothing = isinstance(error, MachineTypeUnavailable | CommandRejected)
                log.warning("event=machine_failed machine=%s call=%s error=%s", name, verb, error)
            finally:
                self.calls[name] = ProviderCall(verb, self._replica.status().clock_ms, failure, created_nothing)

        self.calls[name] = ProviderCall(verb)
        task = asyncio.create_task(run_and_record_call(), name=f"{verb} {name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _create_machine(
        self, provider: Provider, policy: Autoscaling, name: str, machine: Machine, offer: MachineOffer
    ) -> None:
        access = self._access
        token = ""
        if access.requires_join_token:
            token = await self._create_join_token(name, policy, offer)
        try:
            instance = await provider.create(LaunchRequest(name, offer.type, access.cluster(), token, access.tls_ca))
        except ProviderFailed as error:
            self._launch_failures[offer.type] = self._monotonic_s() + SOLD_OUT_RETRY_S, str(error)
            raise
        log.info("event=machine_rented machine=%s type=%s id=%s", name, offer.type, instance.id)
        created_machine = replace(machine, provider_id=instance.id or name, address=instance.address)
        await self._writer.replace_inventory_entry(name, created_machine, machine)

    async def _terminate_machines(self, provider: Provider, machines: tuple[ProviderInstance, ...]) -> None:
        for machine in machines:
            await provider.destroy(machine)

    async def _remove_machine_from_inventory(self, name: str, machine: Machine) -> None:
        """Remove a machine from the inventory because it was terminated, reclaimed or never created."""
        was_terminated = bool(_get_rental_terms(machine).ending)
        has_node = (await self._replica.read(lambda state: name in state.peers)).value
        if was_terminated and has_node:
            is_removed = await self._writer.propose_command(RemovePeer(peer=name, reason="its machine was terminated"))
            if not is_removed:
                return
        event = "machine_given_back" if was_terminated else "machine_gone"
        log.info("event=%s machine=%s id=%s", event, name, machine.provider_id)
        await self._writer.replace_inventory_entry(name, None, machine)

    async def _create_join_token(self, name: str, policy: Autoscaling, offer: MachineOffer) -> str:
        """Create a machine's join token and return its secret."""
        secret = generate_secret()
        command: CreateEphemeralJoinToken | CreateToken
        if offer.is_batch_queue_job:
            # A pilot can wait for days, and joins again after a requeue. Its token is revoked when the pilot is gone.
            command = CreateEphemeralJoinToken(PILOT_TOKEN_PREFIX + name, hash_secret(secret), uses=1)
        else:
            command = CreateToken(
                name=f"{name}-{self._fresh_name()}",
                scope=Scope.JOIN,
                sha256=hash_secret(secret),
                expires_in_ms=get_node_join_timeout_ms(policy),
                uses=1,
            )
        if not await self._writer.propose_command(command):
            rejection = CommandRejected(f"{name} was not launched, because its join token was rejected")
            self._token_rejection = self._monotonic_s() + SOLD_OUT_RETRY_S, rejection
            raise rejection
        self._token_rejection = None
        return secret


def _get_rental_terms(machine: Machine) -> Rented:
    assert machine.rented is not None
    return machine.rented

"""The autoscaler task, which launches and terminates machines through the provider while this node is the leader.

Each poll lists the provider's machines, computes a plan (see `reconcile`) and executes it. A machine's name is recorded
in the cluster state before the provider is called, so a new leader can finish what its predecessor started. Only
machines that the inventory marks as rented are ever terminated.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from secrets import token_hex

from msgspec import UNSET
from msgspec.structs import replace

from ringrift_cluster.autoscaler.costs import join_timeout_ms
from ringrift_cluster.autoscaler.instances import (
    DisownMachine,
    DrainNode,
    ProviderCall,
    ProviderInstance,
    ReleaseNode,
    RemoveMachine,
    Step,
    TerminateMachine,
    UpdateMachine,
)
from ringrift_cluster.autoscaler.offers import MachineOffer
from ringrift_cluster.autoscaler.policy import ScalingDecision
from ringrift_cluster.autoscaler.provider import LaunchRequest, MachineTypeUnavailable, Provider, ProviderFailed
from ringrift_cluster.autoscaler.reconcile import (
    PILOT_TOKEN_PREFIX,
    LeaderScalingState,
    ProviderView,
    ScalingPlan,
    build_scaling_plan,
)
from ringrift_cluster.fleet.inventory import PREFIX
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from ringrift_cluster.supervise import TaskReport
from statemachine.alarms.rented_machines import describe_unsuitable_types
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import DrainPeer, LeavePeer, RemovePeer
from statemachine.commands.tokens import CreateEphemeralJoinToken, CreateToken, RevokeToken
from statemachine.errors import Code, Rejected
from statemachine.feature_levels import MACHINE_TYPE_RECORDS, PILOTS, PRICE_HISTORY, RENTAL_RECORDS
from statemachine.nodes.rentals import machine_name_prefix
from statemachine.replica import Replica, ReplicaError
from statemachine.settings import Autoscaling, Machine, Rentals, Rented
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.types import Scope

log = logging.getLogger("ringrift.scaling")

POLL_INTERVAL_S = 15.0
#: Interval between checks for leadership and, on the leader, for changes to the `autoscaling` setting.
CHECK_INTERVAL_S = 1.0
#: Time for which the provider's list of machine types is cached.
TYPES_CACHE_S = 600.0
#: Delay before a machine type that failed to launch is tried again.
SOLD_OUT_RETRY_S = 600.0
DISABLED_MESSAGE = "autoscaling is disabled; to enable it, run `ringrift-node settings change autoscaling enabled=true`"


@dataclass(frozen=True)
class ClusterAccess:
    """The connection details that are passed to new nodes, and this node's overrides of the autoscaling setting."""

    #: Returns the voters in the format of `--cluster`.
    cluster: Callable[[], tuple[str, ...]]
    tls_ca: str = ""
    #: Whether nodes need a token to join.
    guarded: bool = False
    min_nodes: int | None = None
    max_nodes: int | None = None
    dry_run: bool | None = None

    def policy(self, setting: Autoscaling) -> Autoscaling:
        """Return the cluster's autoscaling setting with this node's overrides applied."""
        overrides = {"min_nodes": self.min_nodes, "max_nodes": self.max_nodes, "dry_run": self.dry_run}
        return replace(setting, **{name: value for name, value in overrides.items() if value is not None})


class Autoscaler:
    """Periodically computes and executes a scaling plan while this node is the leader."""

    def __init__(
        self,
        replica: Replica,
        place: ClusterAccess,
        *,
        provider: Callable[[tuple[str, ...]], Provider] = Provider,
        look_s: float = POLL_INTERVAL_S,
        monotonic_s: Callable[[], float] = time.monotonic,
        wall_s: Callable[[], float] = time.time,
        fresh_name: Callable[[], str] = partial(token_hex, 4),
    ) -> None:
        self._replica = replica
        self._place = place
        self._create_provider = provider
        self._poll_interval_s = look_s
        self._monotonic_s = monotonic_s
        self._wall_s = wall_s
        self._fresh_name = fresh_name
        #: The latest decision; None if this node is not the leader or has not polled yet.
        self.decision: ScalingDecision | None = None
        #: The most recent provider call for each machine. A running call continues if this node loses leadership.
        self._calls: dict[str, ProviderCall] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        #: The `autoscaling` setting as of the last poll.
        self._setting = Autoscaling()
        self._reset_leader_state()

    def _reset_leader_state(self) -> None:
        """Reset the in-memory state to that of a new leader."""
        self.decision = None
        self._known = LeaderScalingState()
        #: The last plan's `rentals` setting and the version that it replaces; None if the plan does not change it.
        self._rentals_update: tuple[Rentals, int] | None = None
        #: Time of the most recent termination, or the time at which this node became the leader.
        self._ended_at_ms = -1
        self._offers: list[MachineOffer] = []
        self._offers_command: tuple[str, ...] = ()
        self._offers_at_s = 0.0
        #: Machine types that failed to launch, with the time until which each is skipped and the error.
        self._sold_out: dict[str, tuple[float, str]] = {}

    def metrics(self) -> dict[str, float]:
        """Return the suggested number of workers as a metric. The value is 0 unless this node is the leader."""
        decision = self.decision
        worker_count = (
            decision.nodes + decision.coming + len(decision.rent) - len(decision.end) if decision is not None else 0
        )
        return {"autoscale_suggested_workers": worker_count}

    async def run(self, report: TaskReport) -> None:
        """Run until cancelled."""
        while True:
            status = self._replica.status()
            if status.role != "leader" or not status.ready:
                report.mark_idle()
                self._reset_leader_state()
                await asyncio.sleep(CHECK_INTERVAL_S)
            else:
                try:
                    await self.poll(report)
                    report.record_success(self._wall_s())
                except (ReplicaError, ProviderFailed) as error:
                    report.record_failure(error)
                    log.warning("event=scaling_failed error=%s", error)
                await self._wait_for_next_poll()

    async def _wait_for_next_poll(self) -> None:
        """Wait until the next poll is due or the `autoscaling` setting changes."""
        until = self._monotonic_s() + self._poll_interval_s
        while self._monotonic_s() < until:
            await asyncio.sleep(min(CHECK_INTERVAL_S, self._poll_interval_s))
            with contextlib.suppress(ReplicaError):  # The next poll reports the error.
                if (await self._replica.read(lambda state: state.autoscaling)).value != self._setting:
                    return

    async def poll(self, report: TaskReport) -> None:
        """Compute one scaling plan, describe it in `report` and execute it. Raises ReplicaError or ProviderFailed."""
        setting = (await self._replica.read(lambda state: state.autoscaling)).value
        if setting != self._setting:
            self._known = replace(self._known, rentals=replace(self._known.rentals, types={}))
        self._setting = setting
        provider = self._create_provider(setting.provider) if setting.provider else None
        failure: ProviderFailed | None = None
        listed: list[ProviderInstance] | None = None
        if provider is not None:
            failure = await self._refresh_offers(provider, setting.provider)
        asked_ms = self._replica.status().clock_ms
        policy = self._place.policy(setting)
        if provider is not None and policy.enabled:
            try:
                listed = await provider.list()
            except ProviderFailed as error:
                failure = error
        scaling_plan = (
            await self._replica.read(lambda state: self._compute_scaling_plan(state, policy, listed, asked_ms))
        ).value
        report.enabled, report.does = (
            policy.enabled,
            "; ".join(self._status_message_parts(policy, scaling_plan, failure)),
        )
        self.decision = replace(scaling_plan.decision, does=report.does)
        if self._replica.status().role != "leader":
            return  # Leadership changed while waiting for the provider.
        if policy.enabled and provider is not None and not policy.dry_run:
            await self._execute_plan(provider, policy, scaling_plan, may_rent=failure is None)
        elif policy.enabled and (scaling_plan.decision.rent or scaling_plan.decision.end):
            log.info("event=scaling_not_done detail=%s", report.does)
        if failure is not None:
            raise failure

    def _compute_scaling_plan(
        self, state: State, policy: Autoscaling, listed: list[ProviderInstance] | None, asked_ms: int
    ) -> ScalingPlan:
        if self._ended_at_ms < 0:
            self._ended_at_ms = state.now_ms
        now, memory = self._monotonic_s(), self._known
        level = state.cluster.feature_level
        if level >= MACHINE_TYPE_RECORDS:
            memory = replace(memory, rentals=state.rentals)
        elif level >= RENTAL_RECORDS:
            memory = replace(memory, rentals=replace(state.rentals, types=memory.rentals.types))
        has_pilots = level >= PILOTS
        view = ProviderView(
            cluster_id=self._replica.status().cluster_id,
            offers=[offer for offer in self._offers if self._sold_out.get(offer.type, (0.0, ""))[0] <= now],
            prices={offer.type: offer.cents for offer in self._offers},
            listed=listed,
            asked_ms=asked_ms,
            calls=self._calls,
            ended_at_ms=self._ended_at_ms,
            pilot_types={offer.type for offer in self._offers if offer.is_pilot and has_pilots},
            all_offers=self._offers,
        )
        scaling_plan = build_scaling_plan(state, policy, memory, view)
        rentals = scaling_plan.known.rentals
        if level < MACHINE_TYPE_RECORDS:
            rentals = replace(rentals, types={})
        self._rentals_update = None
        if level >= RENTAL_RECORDS and rentals != state.rentals:
            setting = state.settings.get("rentals")
            self._rentals_update = rentals, setting.version if setting is not None else 0
        self._known = scaling_plan.known
        self._calls = {
            name: call for name, call in self._calls.items() if name in scaling_plan.rented or call.ended_ms is None
        }
        return scaling_plan

    async def _refresh_offers(self, provider: Provider, command: tuple[str, ...]) -> ProviderFailed | None:
        """Refresh the cached machine types if they are stale. Return the error if the provider call fails."""
        now = self._monotonic_s()
        if command == self._offers_command and now - self._offers_at_s <= TYPES_CACHE_S:
            return None
        if command != self._offers_command:
            self._offers, self._offers_command = [], ()
        try:
            self._offers, self._offers_command, self._offers_at_s = await provider.types(), command, now
        except ProviderFailed as error:
            return error
        return None

    def _status_message_parts(
        self, policy: Autoscaling, scaling_plan: ScalingPlan, failure: ProviderFailed | None
    ) -> Iterator[str]:
        """Yield the parts of the status message: the decision and its reason, then any warnings and errors."""
        yield _describe_decision(policy, scaling_plan.decision)
        if scaling_plan.rented and not policy.enabled:
            yield f"rented machines keep running until autoscaling is enabled (machines: {len(scaling_plan.rented)})"
        now = self._monotonic_s()
        yield from (
            f"machine type {machine_type} is temporarily unavailable: {reason}"
            for machine_type, (until, reason) in self._sold_out.items()
            if until > now
        )
        yield from describe_unsuitable_types(scaling_plan.known.rentals).values()
        yield from scaling_plan.oddities
        if failure is not None:
            yield f"no machines are launched because the provider failed: {failure}"

    async def _execute_plan(
        self, provider: Provider, policy: Autoscaling, scaling_plan: ScalingPlan, *, may_rent: bool
    ) -> None:
        """Execute a plan. A change that loses to a concurrent update is planned again in the next poll."""
        await self._save_rentals_setting()
        for name, machine in scaling_plan.returned.items():
            log.warning("event=machine_returned machine=%s type=%s", name, machine.rented and machine.rented.type)
            await self._put(name, machine, None)
        for name, step in scaling_plan.steps.items():
            await self._execute_machine_step(provider, name, scaling_plan.rented[name], step)
        for name, reason in scaling_plan.decision.end.items():
            machine = scaling_plan.rented[name]
            if await self._put(name, replace(machine, rented=replace(_rental_record(machine), ending=reason)), machine):
                self._ended_at_ms = self._replica.status().clock_ms
                log.info("event=machine_ending machine=%s reason=%s", name, reason)
        for token in scaling_plan.obsolete_tokens:
            await self._propose(RevokeToken(token, "its machine no longer exists"))
        for node in scaling_plan.obsolete_nodes:
            await self._propose(RemovePeer(node, "its machine no longer exists"))
        # Launch last, so that a leader crash cannot leave both a machine and its replacement running.
        for offer in scaling_plan.decision.rent if may_rent else ():
            await self._rent_machine(provider, policy, offer)

    # --- Operations on one machine ------------------------------------------------------------------

    async def _rent_machine(self, provider: Provider, policy: Autoscaling, offer: MachineOffer) -> None:
        """Add a new machine to the inventory, then ask the provider to create it."""
        status = self._replica.status()
        name = f"{machine_name_prefix(status.cluster_id)}{self._fresh_name()}"
        level = (await self._replica.read(lambda state: state.cluster.feature_level)).value
        exact_price = offer.price_per_hour if offer.price_per_hour and level >= PRICE_HISTORY else UNSET
        machine = Machine(rented=Rented(offer.type, offer.cents, status.clock_ms, price_per_hour=exact_price))
        if await self._put(name, machine, None):
            log.info("event=machine_wanted machine=%s type=%s cents=%d", name, offer.type, offer.cents)
            self._start_provider_call(
                name, "create", lambda: self._create_machine(provider, policy, name, machine, offer)
            )

    async def _execute_machine_step(self, provider: Provider, name: str, machine: Machine, step: Step) -> None:
        """Execute the next step for a machine."""
        match step:
            case UpdateMachine(changed):
                await self._put(name, changed, machine)
            case DrainNode(reason, deadline_ms):
                log.info("event=machine_waits machine=%s reason=%s", name, reason)
                drain_reason = "its machine is being terminated"
                await self._propose(DrainPeer(peer=name, drain=True, reason=drain_reason, deadline_ms=deadline_ms))
            case ReleaseNode(incarnation, reason):
                await self._propose(LeavePeer(name, incarnation, reason))
            case TerminateMachine(machines):
                self._start_provider_call(name, "destroy", lambda: self._terminate_machines(provider, machines))
            case RemoveMachine():
                await self._remove_machine(name, machine)
            case DisownMachine():
                log.warning("event=machine_disowned machine=%s id=%s", name, machine.provider_id)
                await self._put(name, None, machine)

    def _start_provider_call(self, name: str, verb: str, call: Callable[[], Awaitable[None]]) -> None:
        """Run a provider call in the background, because it may take minutes."""

        async def run() -> None:
            failure, none_made = "", False
            try:
                await call()
            except (ReplicaError, ProviderFailed) as error:
                failure, none_made = str(error), isinstance(error, MachineTypeUnavailable)
                log.warning("event=machine_failed machine=%s call=%s error=%s", name, verb, error)
            finally:
                self._calls[name] = ProviderCall(verb, self._replica.status().clock_ms, failure, none_made)

        self._calls[name] = ProviderCall(verb)
        task = asyncio.create_task(run(), name=f"{verb} {name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _create_machine(
        self, provider: Provider, policy: Autoscaling, name: str, machine: Machine, offer: MachineOffer
    ) -> None:
        access, machine_type = self._place, offer.type
        token = await self._create_join_token(name, policy, offer) if access.guarded else ""
        try:
            instance = await provider.create(LaunchRequest(name, machine_type, access.cluster(), token, access.tls_ca))
        except ProviderFailed as error:
            self._sold_out[machine_type] = self._monotonic_s() + SOLD_OUT_RETRY_S, str(error)
            raise
        log.info("event=machine_rented machine=%s type=%s id=%s", name, machine_type, instance.id)
        await self._put(name, replace(machine, provider_id=instance.id or name, address=instance.address), machine)

    async def _terminate_machines(self, provider: Provider, machines: tuple[ProviderInstance, ...]) -> None:
        for machine in machines:
            await provider.destroy(machine)

    async def _remove_machine(self, name: str, machine: Machine) -> None:
        """Remove a machine from the inventory because it was terminated, reclaimed or never created."""
        ending = _rental_record(machine).ending
        has_node = (await self._replica.read(lambda state: name in state.peers)).value
        if ending and has_node and not await self._propose(RemovePeer(peer=name, reason="its machine was terminated")):
            return
        event = "machine_given_back" if ending else "machine_gone"
        log.info("event=%s machine=%s id=%s", event, name, machine.provider_id)
        await self._put(name, None, machine)

    async def _create_join_token(self, name: str, policy: Autoscaling, offer: MachineOffer) -> str:
        """Create a machine's join token and return its secret."""
        secret = generate_secret()
        if offer.is_pilot:
            # A pilot can wait for days, and joins again after a requeue. Its token is revoked when the pilot is gone.
            await self._propose(CreateEphemeralJoinToken(PILOT_TOKEN_PREFIX + name, hash_secret(secret), uses=1))
            return secret
        token = CreateToken(
            name=f"{name}-{self._fresh_name()}",
            scope=Scope.JOIN,
            sha256=hash_secret(secret),
            expires_in_ms=join_timeout_ms(policy),
            uses=1,
        )
        await self._propose(token)
        return secret

    # --- Changes to the cluster state ---------------------------------------------------------------

    async def _save_rentals_setting(self) -> None:
        """Store the `rentals` setting if the plan changed it.

        Raises ReplicaError if the update is rejected, for example because of a concurrent change.
        """
        if self._rentals_update is None:
            return
        rentals, version = self._rentals_update
        if not await self._change_setting("rentals", settings_codec.encode(rentals), version):
            raise ReplicaError(
                "this autoscaling round was skipped because the update of the `rentals` setting was rejected; "
                "see `event=scaling_refused` in the node log"
            )

    async def _put(self, name: str, machine: Machine | None, before: Machine | None) -> bool:
        """Update a machine's inventory entry if it still equals `before`. A `machine` of None removes the entry."""
        key = f"{PREFIX}{name}"

        def version(state: State) -> int:
            setting = state.settings.get(key)
            return setting.version if setting is not None and state.machines()[name] == before else 0

        current_version = (await self._replica.read(version)).value
        if before is not None and not current_version:
            return False
        return await self._change_setting(
            key, settings_codec.encode(machine) if machine is not None else "", current_version
        )

    async def _change_setting(self, name: str, value: str, version: int) -> bool:
        return await self._propose(ChangeSetting(name=name, value=value, expected_version=version, by="autoscaling"))

    async def _propose(self, command: Command) -> bool:
        """Propose a command and return whether it was accepted."""
        (result,) = (await self._replica.propose([encode_command(command)])).results
        if isinstance(result, Rejected):
            level = logging.INFO if result.code in (Code.CONFLICT, Code.ILLEGAL_TRANSITION) else logging.WARNING
            log.log(level, "event=scaling_refused code=%s detail=%s", result.code, result.detail)
        return not isinstance(result, Rejected)


def _rental_record(machine: Machine) -> Rented:
    assert machine.rented is not None
    return machine.rented


def _describe_decision(policy: Autoscaling, decision: ScalingDecision) -> str:
    """Describe a scaling decision and its reason in one line."""
    launch_counts = Counter((offer.type, offer.cents) for offer in decision.rent)
    actions = [
        f"launch {count} x {machine_type} at {cents} cents per hour"
        for (machine_type, cents), count in launch_counts.items()
    ]
    actions += [f"terminate {name}" for name in decision.end]
    if not policy.enabled:
        return f"{DISABLED_MESSAGE}; {decision.because}"
    if not policy.provider:
        return f"no provider is configured, so no action is taken; {decision.because}"
    summary = " and ".join(actions) or "nothing to do"
    return f"{'dry run: would ' if actions and policy.dry_run else ''}{summary}; {decision.because}"

"""The autoscaler task, which launches and terminates machines through the provider while this node is the leader.

Each poll lists the provider's machines, computes a plan (see `reconcile`) and executes it (see `execution`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from secrets import token_hex

from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.alerts import describe_unsuitable_machine_types
from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings, ScalingPlanExecutor
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer
from ringrift_cluster.extensions.autoscaler.policy import ScalingDecision
from ringrift_cluster.extensions.autoscaler.provider import Provider, ProviderFailed
from ringrift_cluster.extensions.autoscaler.reconcile import (
    LeaderScalingState,
    ProviderStateSnapshot,
    ScalingPlan,
    build_scaling_plan,
)
from ringrift_cluster.extensions.autoscaler.record_limits import drop_excess_records
from ringrift_cluster.extensions.autoscaler.state_writer import ScalingStateWriter
from ringrift_cluster.supervise import CommandRejected, TaskReport
from statemachine.replica import Replica, ReplicaError
from statemachine.secret_values import find_secret_ids, resolve_reference
from statemachine.settings import Autoscaling, Rentals
from statemachine.state import State

log = logging.getLogger("ringrift.scaling")

POLL_INTERVAL_S = 15.0
#: Interval between checks for leadership and, on the leader, for changes to the `autoscaling` setting.
CHECK_INTERVAL_S = 1.0
#: Time for which the provider's list of machine types is cached.
TYPES_CACHE_S = 600.0
DISABLED_MESSAGE = (
    "autoscaling is disabled, so no machine is launched; to enable it, run "
    "`ringrift-node settings change autoscaling enabled=true`"
)


class Autoscaler:
    """Periodically computes and executes a scaling plan while this node is the leader."""

    def __init__(
        self,
        replica: Replica,
        access: AutoscalerNodeSettings,
        *,
        provider: Callable[[tuple[str, ...]], Provider] = Provider,
        poll_interval_s: float = POLL_INTERVAL_S,
        monotonic_s: Callable[[], float] = time.monotonic,
        wall_s: Callable[[], float] = time.time,
        fresh_name: Callable[[], str] = partial(token_hex, 4),
    ) -> None:
        self._replica = replica
        self._access = access
        self._create_provider = provider
        self._poll_interval_s = poll_interval_s
        self._monotonic_s = monotonic_s
        self._wall_s = wall_s
        self._writer = ScalingStateWriter(replica)
        self._executor = ScalingPlanExecutor(replica, self._writer, access, monotonic_s, fresh_name)
        #: The latest decision; None if this node is not the leader or has not polled yet.
        self.decision: ScalingDecision | None = None
        #: The `autoscaling` setting as of the last poll.
        self._setting = Autoscaling()
        self._reset_leader_state()

    def _reset_leader_state(self) -> None:
        """Reset the in-memory state to that of a new leader."""
        self.decision = None
        self._leader_state = LeaderScalingState()
        #: The last plan's `rentals` setting and the version that it replaces; None if the plan does not change it.
        self._rentals_update: tuple[Rentals, int] | None = None
        #: The version of the `rentals` setting that this leader failed to replace. Its own records are then newer.
        self._outdated_rentals_version: int | None = None
        self._offers: list[MachineOffer] = []
        self._offers_command: tuple[str, ...] = ()
        self._offers_at_s = 0.0
        self._executor.reset_leader_state()
        self._writer.pop_rejection()

    def metrics(self) -> dict[str, float]:
        """Return the suggested number of workers as a metric. The value is 0 unless this node is the leader."""
        decision = self.decision
        worker_count = 0
        if decision is not None:
            worker_count = decision.nodes + decision.coming + len(decision.rent) - len(decision.end)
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
                except (ReplicaError, CommandRejected, ProviderFailed) as error:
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
        """Compute one scaling plan, describe it in `report` and execute it.

        Raises ReplicaError, CommandRejected or ProviderFailed.
        """
        setting = (await self._replica.read(lambda state: state.autoscaling)).value
        self._setting = setting
        values = await self._replica.read_secrets(find_secret_ids(setting.provider))
        command = tuple(resolve_reference(argument, values) for argument in setting.provider)
        provider = self._create_provider(command) if command else None
        failure: ProviderFailed | None = None
        listed: list[ProviderInstance] | None = None
        if provider is not None:
            failure = await self._refresh_stale_machine_offers(provider, setting.provider)
        listed_at_ms = self._replica.status().clock_ms
        policy = self._access.apply_policy_overrides(setting)
        has_rentals = (await self._replica.read(_has_rentals)).value
        # A disabled autoscaler still returns the machines that it has rented, which are billed until then.
        is_active = policy.enabled or (has_rentals and not policy.dry_run)
        if provider is not None and is_active:
            try:
                listed = await provider.list()
            except ProviderFailed as error:
                failure = error

        read_result = await self._replica.read(
            lambda state: self._compute_scaling_plan(state, policy, listed, listed_at_ms)
        )
        plan = read_result.value
        report.enabled = is_active
        report.does = "; ".join(self._iter_status_message_parts(policy, plan, failure))
        self.decision = replace(plan.decision, does=report.does)
        if self._replica.status().role != "leader":
            return  # Leadership changed while waiting for the provider.

        if is_active and provider is not None and not policy.dry_run:
            # Without saved records, a new leader could exceed the budgets. Terminations do not depend on the records.
            has_saved_records = await self._save_rental_records()
            may_rent = policy.enabled and has_saved_records and failure is None
            await self._executor.execute_plan(provider, policy, plan, may_rent=may_rent)
        elif is_active and (plan.decision.rent or plan.decision.end):
            log.info("event=scaling_not_done detail=%s", report.does)
        rejection = self._writer.pop_rejection() or self._executor.get_recent_token_rejection()
        if error_of_round := failure or rejection:
            raise error_of_round

    async def _save_rental_records(self) -> bool:
        """Store the last plan's records if they have changed, and return whether the stored records are current."""
        update = self._rentals_update
        has_failed = update is not None and not await self._writer.save_rentals_setting(*update)
        self._outdated_rentals_version = update[1] if update is not None and has_failed else None
        return not has_failed

    def _compute_scaling_plan(
        self, state: State, policy: Autoscaling, listed: list[ProviderInstance] | None, listed_at_ms: int
    ) -> ScalingPlan:
        executor = self._executor
        if executor.last_termination_ms < 0:
            executor.last_termination_ms = state.now_ms
        leader_state = replace(self._leader_state, rentals=self._select_current_records(state))

        unavailable_types = executor.get_unavailable_machine_types()
        view = ProviderStateSnapshot(
            cluster_id=self._replica.status().cluster_id,
            offers=[offer for offer in self._offers if offer.type not in unavailable_types],
            prices={offer.type: offer.cents for offer in self._offers},
            listed=listed,
            requested_at_ms=listed_at_ms,
            calls=executor.calls,
            ended_at_ms=executor.last_termination_ms,
            pilot_types={offer.type for offer in self._offers if offer.is_batch_queue_job},
            all_offers=self._offers,
        )
        plan = build_scaling_plan(state, policy, leader_state, view)
        self._rentals_update = _compute_rentals_update(state, policy, plan.leader_state.rentals)
        self._leader_state = plan.leader_state
        executor.prune_finished_provider_calls(plan)
        return plan

    def _select_current_records(self, state: State) -> Rentals:
        """Return the stored records, or those in the leader's memory if the leader has failed to store them."""
        if self._outdated_rentals_version == _get_rentals_version(state):
            return self._leader_state.rentals
        return state.rentals

    async def _refresh_stale_machine_offers(
        self, provider: Provider, command: tuple[str, ...]
    ) -> ProviderFailed | None:
        """Refresh the cached machine types if they are stale. Return the error if the provider call fails."""
        now = self._monotonic_s()
        if command == self._offers_command and now - self._offers_at_s <= TYPES_CACHE_S:
            return None
        if command != self._offers_command:
            self._offers, self._offers_command = [], ()
        try:
            self._offers = await provider.types()
        except ProviderFailed as error:
            return error
        self._offers_command = command
        self._offers_at_s = now
        return None

    def _iter_status_message_parts(
        self, policy: Autoscaling, plan: ScalingPlan, failure: ProviderFailed | None
    ) -> Iterator[str]:
        """Yield the parts of the status message: the decision and its reason, then any warnings and errors."""
        yield _describe_decision(policy, plan.decision)
        if plan.rented and not policy.may_terminate:
            yield f"rented machines keep running in a dry run or without a provider (machines: {len(plan.rented)})"
        for machine_type, error in self._executor.get_unavailable_machine_types().items():
            yield f"machine type {machine_type} is temporarily unavailable: {error}"
        yield from describe_unsuitable_machine_types(plan.leader_state.rentals).values()
        yield from plan.warnings
        if failure is not None:
            yield f"no machines are launched because the provider failed: {failure}"


def _has_rentals(state: State) -> bool:
    return bool(state.rentals.machines) or any(machine.rented for machine in state.machines().values())


def _compute_rentals_update(state: State, policy: Autoscaling, rentals: Rentals) -> tuple[Rentals, int] | None:
    """Return the `rentals` setting to store and the version that it replaces, or None if there is nothing to store."""
    if rentals != state.rentals:
        rentals = drop_excess_records(rentals, state.machines(), policy.max_nodes)
    return None if rentals == state.rentals else (rentals, _get_rentals_version(state))


def _get_rentals_version(state: State) -> int:
    setting = state.settings.get("rentals")
    return setting.version if setting is not None else 0


def _describe_decision(policy: Autoscaling, decision: ScalingDecision) -> str:
    """Describe a scaling decision and its reason in one line."""
    launch_counts = Counter((offer.type, offer.cents) for offer in decision.rent if policy.enabled)
    actions = [
        f"launch {count} x {machine_type} at {cents} cents per hour"
        for (machine_type, cents), count in launch_counts.items()
    ]
    actions += [f"terminate {name}" for name in decision.end]
    if not policy.enabled and not actions:
        return f"{DISABLED_MESSAGE}; {decision.because}"
    if not policy.provider:
        return f"no provider is configured, so no action is taken; {decision.because}"
    if not actions:
        return f"nothing to do; {decision.because}"
    summary = " and ".join(actions)
    if policy.dry_run:
        summary = f"dry run: would {summary}"
    return f"{summary}; {decision.because}"

"""`Autoscaler`: has a provider rent and take back machines while this node leads, as the controllers decide.

Each look asks the provider what it has, has `controllers` say what to do, and does it: first in the log, then at the
provider. A machine's name is in the log before the provider hears of it, so a new leader goes on with what the last one
began. Machines that are not in the log as rented are never given back.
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

from msgspec.structs import replace

from ringrift_cluster.autoscaler.costs import join_ms
from ringrift_cluster.autoscaler.instances import Destroy, DrainNode, Gone, Present, ProviderCall, Step, Write
from ringrift_cluster.autoscaler.policy import Offer, ScalingDecision
from ringrift_cluster.autoscaler.provider import Provider, ProviderFailed, SoldOut, Wanted
from ringrift_cluster.autoscaler.reconcile import Known, ProviderView, ScalingPlan, plan
from ringrift_cluster.fleet.inventory import PREFIX
from ringrift_cluster.security.secret_text import fresh_secret, hash_of
from ringrift_cluster.supervise import TaskReport
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import DrainPeer, RemovePeer
from statemachine.commands.tokens import CreateToken
from statemachine.errors import Code, Rejected
from statemachine.nodes.rentals import stem_of
from statemachine.replica import Replica, ReplicaError
from statemachine.settings import Autoscaling, Machine, Rentals, Rented
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.types import Scope

log = logging.getLogger("ringrift.scaling")

LOOK_S = 15.0
#: how often a node checks whether it leads, and a leader whether the setting has changed
IDLE_S = 1.0
#: a provider is asked again after this time what it rents out
TYPES_S = 600.0
#: a type that could not be rented is tried again after this time
SOLD_OUT_S = 600.0
#: below it `rentals` are not in the log, and each leader begins anew with them
RENTALS_LEVEL = 3
OFF = "autoscaling is off; `ringrift-node settings change autoscaling enabled=true` turns it on"


@dataclass(frozen=True)
class ClusterAccess:
    """What a new node is told of the cluster, and what this node's own settings say of autoscaling."""

    #: the voters, as `--cluster` takes them
    cluster: Callable[[], tuple[str, ...]]
    tls_ca: str = ""
    #: whether nodes need a token
    guarded: bool = False
    min_nodes: int | None = None
    max_nodes: int | None = None
    dry_run: bool | None = None

    def policy(self, setting: Autoscaling) -> Autoscaling:
        """The cluster's setting with what this node's own settings say."""
        own = {"min_nodes": self.min_nodes, "max_nodes": self.max_nodes, "dry_run": self.dry_run}
        return replace(setting, **{name: value for name, value in own.items() if value is not None})


class Autoscaler:
    """Looks at the state every few seconds while this node leads."""

    def __init__(
        self,
        replica: Replica,
        place: ClusterAccess,
        *,
        provider: Callable[[tuple[str, ...]], Provider] = Provider,
        look_s: float = LOOK_S,
        monotonic_s: Callable[[], float] = time.monotonic,
        wall_s: Callable[[], float] = time.time,
        fresh_name: Callable[[], str] = partial(token_hex, 4),
    ) -> None:
        self._replica = replica
        self._place = place
        self._provider_of = provider
        self._look_s = look_s
        self._monotonic_s = monotonic_s
        self._wall_s = wall_s
        self._fresh_name = fresh_name
        #: None: this node does not lead, or has not looked yet
        self.decision: ScalingDecision | None = None
        #: the last call for each machine; one that runs goes on when this node stops leading
        self._calls: dict[str, ProviderCall] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        #: the setting at the last look
        self._setting = Autoscaling()
        self._forget()

    def _forget(self) -> None:
        """Begin anew, as every leader does."""
        self.decision = None
        self._known = Known()
        #: the version that the last plan changes the setting `rentals` from; None: it does not
        self._rentals_at: int | None = None
        #: when a machine was given back last, or this node began to lead
        self._ended_at_ms = -1
        self._offers: list[Offer] = []
        self._offers_of: tuple[str, ...] = ()
        self._offers_at_s = 0.0
        #: types that could not be rented: until when they are left out, and why
        self._sold_out: dict[str, tuple[float, str]] = {}

    def metrics(self) -> dict[str, float]:
        """For the metrics; 0 while another node leads."""
        found = self.decision
        wanted = found.nodes + found.coming + len(found.rent) - len(found.end) if found is not None else 0
        return {"autoscale_suggested_workers": wanted}

    async def run(self, report: TaskReport) -> None:
        """Run until cancelled."""
        while True:
            status = self._replica.status()
            if status.role != "leader" or not status.ready:
                report.rests()
                self._forget()
                await asyncio.sleep(IDLE_S)
            else:
                try:
                    await self.poll(report)
                    report.went_well(self._wall_s())
                except (ReplicaError, ProviderFailed) as error:
                    report.went_badly(error)
                    log.warning("event=scaling_failed error=%s", error)
                await self._pause()

    async def _pause(self) -> None:
        """Until the next look, which comes sooner when somebody changes the setting."""
        until = self._monotonic_s() + self._look_s
        while self._monotonic_s() < until:
            await asyncio.sleep(min(IDLE_S, self._look_s))
            with contextlib.suppress(ReplicaError):  # the next look says why
                if (await self._replica.read(lambda state: state.autoscaling)).value != self._setting:
                    return

    async def poll(self, report: TaskReport) -> None:
        """Decide once, say why in the report, and act. Raises ReplicaError and ProviderFailed."""
        setting = self._setting = (await self._replica.read(lambda state: state.autoscaling)).value
        provider = self._provider_of(setting.provider) if setting.provider else None
        failure: ProviderFailed | None = None
        listed: list[Present] | None = None
        if provider is not None:
            failure = await self._learn_offers(provider, setting.provider)
        asked_ms = self._replica.status().clock_ms
        policy = self._place.policy(setting)
        if provider is not None and policy.enabled:
            try:
                listed = await provider.list()
            except ProviderFailed as error:
                failure = error
        found = (await self._replica.read(lambda state: self._plan(state, policy, listed, asked_ms))).value
        report.enabled, report.does = policy.enabled, "; ".join(self._sentences(policy, found, failure))
        self.decision = replace(found.decision, does=report.does)
        if self._replica.status().role != "leader":
            return  # The provider took its time, and another node leads.
        if policy.enabled and provider is not None and not policy.dry_run:
            await self._carry_out(provider, policy, found, may_rent=failure is None)
        elif policy.enabled and (found.decision.rent or found.decision.end):
            log.info("event=scaling_not_done detail=%s", report.does)
        if failure is not None:
            raise failure

    def _plan(self, state: State, policy: Autoscaling, listed: list[Present] | None, asked_ms: int) -> ScalingPlan:
        if self._ended_at_ms < 0:
            self._ended_at_ms = state.now_ms
        now, known = self._monotonic_s(), self._known
        if state.cluster.feature_level >= RENTALS_LEVEL:
            known = replace(known, rentals=state.rentals)
        view = ProviderView(
            cluster_id=self._replica.status().cluster_id,
            offers=[offer for offer in self._offers if self._sold_out.get(offer.type, (0.0, ""))[0] <= now],
            prices={offer.type: offer.cents for offer in self._offers},
            listed=listed,
            asked_ms=asked_ms,
            calls=self._calls,
            ended_at_ms=self._ended_at_ms,
        )
        found = plan(state, policy, known, view)
        self._rentals_at = None
        if state.cluster.feature_level >= RENTALS_LEVEL and found.known.rentals != state.rentals:
            row = state.settings.get("rentals")
            self._rentals_at = row.version if row is not None else 0
        self._known = found.known
        self._calls = {
            name: call for name, call in self._calls.items() if name in found.rented or call.ended_ms is None
        }
        return found

    async def _learn_offers(self, provider: Provider, command: tuple[str, ...]) -> ProviderFailed | None:
        """Ask what can be rented, unless that is known. Returns why the provider did not say it."""
        now = self._monotonic_s()
        if command == self._offers_of and now - self._offers_at_s <= TYPES_S:
            return None
        if command != self._offers_of:
            self._offers, self._offers_of = [], ()
        try:
            self._offers, self._offers_of, self._offers_at_s = await provider.types(), command, now
        except ProviderFailed as error:
            return error
        return None

    def _sentences(self, policy: Autoscaling, found: ScalingPlan, failure: ProviderFailed | None) -> Iterator[str]:
        """What is done, or would be, why, and what stands in the way."""
        yield _sentence(policy, found.decision)
        if found.rented and not policy.enabled:
            yield f"{len(found.rented)} machines stay rented until it is turned on"
        now = self._monotonic_s()
        yield from (
            f"{kind} cannot be rented now: {why}" for kind, (until, why) in self._sold_out.items() if until > now
        )
        yield from found.oddities
        if failure is not None:
            yield f"nothing is rented, because the provider failed: {failure}"

    async def _carry_out(self, provider: Provider, policy: Autoscaling, found: ScalingPlan, *, may_rent: bool) -> None:
        """Do what was planned. What does not take effect, because somebody else was faster, is planned again."""
        await self._keep(found.known.rentals)
        for name, machine in found.returned.items():
            log.warning("event=machine_returned machine=%s type=%s", name, machine.rented and machine.rented.type)
            await self._put(name, machine, None)
        for name, step in found.steps.items():
            await self._take(provider, name, found.rented[name], step)
        for name, why in found.decision.end.items():
            machine = found.rented[name]
            if await self._put(name, replace(machine, rented=replace(_rented(machine), ending=why)), machine):
                self._ended_at_ms = self._replica.status().clock_ms
                log.info("event=machine_ending machine=%s reason=%s", name, why)
        # Afterwards, so that a leader that dies in between leaves no machine beside the one that replaces it.
        for offer in found.decision.rent if may_rent else ():
            await self._rent(provider, policy, offer)

    # --- one machine --------------------------------------------------------------------------------

    async def _rent(self, provider: Provider, policy: Autoscaling, offer: Offer) -> None:
        """Write a new machine down, then have it made."""
        status = self._replica.status()
        name = f"{stem_of(status.cluster_id)}{self._fresh_name()}"
        machine = Machine(rented=Rented(offer.type, offer.cents, status.clock_ms))
        if await self._put(name, machine, None):
            log.info("event=machine_wanted machine=%s type=%s cents=%d", name, offer.type, offer.cents)
            self._call(name, "create", lambda: self._create(provider, policy, name, machine))

    async def _take(self, provider: Provider, name: str, machine: Machine, step: Step) -> None:
        """Take the next step with a machine."""
        match step:
            case Write(changed):
                await self._put(name, changed, machine)
            case DrainNode(reason, deadline_ms):
                log.info("event=machine_waits machine=%s reason=%s", name, reason)
                why = "its machine is given back"
                await self._propose(DrainPeer(peer=name, drain=True, reason=why, deadline_ms=deadline_ms))
            case Destroy(machines):
                self._call(name, "destroy", lambda: self._destroy(provider, machines))
            case Gone():
                await self._let_go(name, machine)

    def _call(self, name: str, verb: str, call: Callable[[], Awaitable[None]]) -> None:
        """Call the provider in the background, where it may take minutes."""

        async def run() -> None:
            failure, none_made = "", False
            try:
                await call()
            except (ReplicaError, ProviderFailed) as error:
                failure, none_made = str(error), isinstance(error, SoldOut)
                log.warning("event=machine_failed machine=%s call=%s error=%s", name, verb, error)
            finally:
                self._calls[name] = ProviderCall(verb, self._replica.status().clock_ms, failure, none_made)

        self._calls[name] = ProviderCall(verb)
        task = asyncio.create_task(run(), name=f"{verb} {name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _create(self, provider: Provider, policy: Autoscaling, name: str, machine: Machine) -> None:
        place, kind = self._place, _rented(machine).type
        token = await self._join_token(name, join_ms(policy)) if place.guarded else ""
        try:
            made = await provider.create(Wanted(name, kind, place.cluster(), token, place.tls_ca))
        except ProviderFailed as error:
            self._sold_out[kind] = self._monotonic_s() + SOLD_OUT_S, str(error)
            raise
        log.info("event=machine_rented machine=%s type=%s id=%s", name, kind, made.id)
        await self._put(name, replace(machine, provider_id=made.id or name, address=made.address), machine)

    async def _destroy(self, provider: Provider, machines: tuple[Present, ...]) -> None:
        for machine in machines:
            await provider.destroy(machine)

    async def _let_go(self, name: str, machine: Machine) -> None:
        """The provider has it no more: it was given back, reclaimed, ended by somebody, or never made."""
        ending = _rented(machine).ending
        known = (await self._replica.read(lambda state: name in state.peers)).value
        if ending and known and not await self._propose(RemovePeer(peer=name, reason="its machine was given back")):
            return
        event = "machine_given_back" if ending else "machine_gone"
        log.info("event=%s machine=%s id=%s", event, name, machine.provider_id)
        await self._put(name, None, machine)

    async def _join_token(self, name: str, expires_in_ms: int) -> str:
        secret = fresh_secret()
        token = CreateToken(
            name=f"{name}-{self._fresh_name()}",
            scope=Scope.JOIN,
            sha256=hash_of(secret),
            expires_in_ms=expires_in_ms,
            uses=1,
        )
        await self._propose(token)
        return secret

    # --- the log ------------------------------------------------------------------------------------

    async def _keep(self, kept: Rentals) -> None:
        """Keep `rentals` in the log, unless somebody changed them since the plan was made. Raises ReplicaError."""
        if self._rentals_at is not None and not await self._set(
            "rentals", settings_codec.encode(kept), self._rentals_at
        ):
            raise ReplicaError(
                "the setting `rentals` was not taken, so nothing is done; `event=scaling_refused` says why"
            )

    async def _put(self, name: str, machine: Machine | None, before: Machine | None) -> bool:
        """Change a machine in the log if it is still as it was seen; null removes it."""
        key = f"{PREFIX}{name}"

        def version(state: State) -> int:
            row = state.settings.get(key)
            return row.version if row is not None and state.machines()[name] == before else 0

        seen = (await self._replica.read(version)).value
        if before is not None and not seen:
            return False
        return await self._set(key, settings_codec.encode(machine) if machine is not None else "", seen)

    async def _set(self, name: str, value: str, version: int) -> bool:
        return await self._propose(ChangeSetting(name=name, value=value, expected_version=version, by="autoscaling"))

    async def _propose(self, command: Command) -> bool:
        """Returns whether it took effect."""
        (result,) = (await self._replica.propose([encode_command(command)])).results
        if isinstance(result, Rejected):
            level = logging.INFO if result.code in (Code.CONFLICT, Code.ILLEGAL_TRANSITION) else logging.WARNING
            log.log(level, "event=scaling_refused code=%s detail=%s", result.code, result.detail)
        return not isinstance(result, Rejected)


def _rented(machine: Machine) -> Rented:
    assert machine.rented is not None
    return machine.rented


def _sentence(policy: Autoscaling, decision: ScalingDecision) -> str:
    """What is done, or would be, and why."""
    kinds = Counter((offer.type, offer.cents) for offer in decision.rent)
    acts = [f"rent {count} x {kind} at {cents} cents an hour" for (kind, cents), count in kinds.items()]
    acts += [f"give {name} back" for name in decision.end]
    if not policy.enabled:
        return f"{OFF}; {decision.because}"
    if not policy.provider:
        return f"no provider is set, so nothing is done; {decision.because}"
    act = " and ".join(acts) or "nothing to do"
    return f"{'dry run: would ' if acts and policy.dry_run else ''}{act}; {decision.because}"

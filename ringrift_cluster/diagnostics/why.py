"""Why an item waits and why a node idles: what the next placement decides, in words.

Placement itself is asked, so an item without a reason is one that it places, and a node without a reason gets a job.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property, partial
from itertools import islice
from typing import TypeVar

from msgspec.structs import replace

from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.diagnostics.pipeline import idle_stage
from ringrift_cluster.scheduler.critical_path import Awaited, verdict_goes_on
from ringrift_cluster.scheduler.fair_share import Urgency
from ringrift_cluster.scheduler.node_cache import nodes_of
from ringrift_cluster.scheduler.node_selection import demand_of
from ringrift_cluster.scheduler.placement import Pass, next_pass
from statemachine import queries
from statemachine.query_results import Reason, Why
from statemachine.schema.jobs import Job
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import Obstacle, input_obstacle, item_obstacle, peer_obstacle, placement_obstacle
from statemachine.work.project_versions import lacked_of

#: nodes that are asked about an item, and types and configs of items about a node; of more, some that are spread evenly
MAX_ASKED = 1_000
#: pending items of a type and config that are looked at for one that lacks only a node
MAX_ITEMS = 16
#: reasons that a sentence names
MAX_NAMED = 3
#: what ends an obstacle of a node, where its own sentence does not say it
REMEDIES = {
    "draining": "`ringrift-node undrain {node}` puts it back",
    "held": "`ringrift-node undrain {node}` ends that",
    "peer_suspect": "it gets work again once it is heard; if its process has ended, start it again",
    "peer_dead": "start it again",
    "peer_left": "start it again",
    "disk": "make room on its disk",
}


T = TypeVar("T")


class Reasons:
    """Answers about one state. While that changes, they rest on the turn of placement that the first of them needed."""

    def __init__(self, state: State) -> None:
        self._state = state

    @cached_property
    def _next(self) -> Pass:
        return next_pass(self._state, everywhere=True)

    # --- items ------------------------------------------------------------------------------------------------------

    def of_item(self, row: Work) -> Why:
        """Why an item is where it is."""
        if row.status is WorkStatus.PENDING:
            return self._of_pending(row)
        if row.status not in LIVE_WORK:
            return Why(row.status, row.reason or f"it is {row.status}")
        job = self._state.jobs[row.job]
        sentence = f"{row.status} as job {job.job} on {job.peer}, which is {job.actual}"
        if job.desired == "stop":
            sentence += f" and has been told to stop: {job.reason}"
        if again := job.restarts:
            sentence += (
                f"; its program failed there {again.count} times and was started again, the last time"
                f" ({again.error_class}): {again.error}"
            )
        return Why(row.status, sentence)

    def stalled(self) -> Why | None:
        """When items wait, nothing runs and nothing is about to start: why the most urgent one waits."""
        if self._state.index.live_total or not self._state.index.work_by_status[WorkStatus.PENDING]:
            return None
        if self._halt() is None and not all(room.jobs for room in self._next.given.values()):
            return None
        first = queries.pending(self._state, limit=1)[0]
        found = self.of_item(first)
        return replace(found, sentence=f"{first.work}: {found.sentence}") if found.reasons else None

    def lets_others_pass(self, row: Work) -> bool:
        """Whether a pending item lacks only room, and more urgent work has that on every node that could run it, or
        had it until lately."""
        state, spec = self._state, row.spec
        if self._halt() or self._of_itself(row):
            return False
        room = self._next.given.get(row.work)
        if room is not None and not room.jobs:
            # It starts in a moment, unless nothing has changed for long.
            return any(one.at_ms > state.now_ms - state.timing.alarm_after_ms for one in state.usage.values())
        own = self._next.balance.place(row)
        if verdict_goes_on(state) and own.first >= Awaited.TRAINING:
            return True
        demand = demand_of(state, spec.work_type, spec.config, state.needs_of(spec), spec.template)
        rooms = nodes_of(state).for_work
        able = [peer for peer in _spread(list(state.peers.values())) if rooms.look(state, demand, peer, ())]
        first = {peer.peer: [job for job in rooms.jobs(peer.peer) if self._urgency(job) < own] for peer in able}
        return bool(able) and not any(rooms.look(state, demand, peer, first[peer.peer]) for peer in able)

    def _urgency(self, job: Job) -> Urgency:
        """Where the item of a job stood when it was placed."""
        row = self._state.work[job.work]
        place = self._next.balance.place(row)
        # The training for which it plays may have its games meanwhile.
        played = row.spec.work_type == "selfplay" and self._state.config(row.spec.config) is not None
        return place._replace(waits=min(place.waits, Awaited.TRAINING)) if played else place

    def _of_pending(self, row: Work) -> Why:
        obstacle = self._halt() or self._of_itself(row)
        if obstacle is not None:
            return _why(row.status, obstacle.detail, [obstacle])
        room = self._next.given.get(row.work)
        if room is None:
            return self._without_room(row)
        node = room.peer.peer
        if not room.jobs:
            return Why(row.status, f"it starts on {node} in a moment")
        where = f"{' and '.join(room.gpus)} of {node}" if room.gpus else node
        others = f" and {len(room.jobs) - 1} more" if len(room.jobs) > 1 else ""
        text = f"it gets {where} after {room.jobs[0].job}{others}; nothing else is placed there"
        return _why(row.status, text, [Obstacle("room_kept", text)])

    def _halt(self) -> Obstacle | None:
        """What keeps all items waiting."""
        cluster = self._state.cluster
        if cluster.paused:
            why = cluster.pause_reason or "by an operator"
            return Obstacle("paused", f"the cluster is paused: {why}; `ringrift-node resume` goes on")
        if not self._state.controller("placement").enabled:
            text = (
                "placement is switched off; `ringrift-node settings change controller/placement enabled=true` goes on"
            )
            return Obstacle("placement_off", text)
        return None

    def _of_itself(self, row: Work) -> Obstacle | None:
        """What an item lacks besides a node."""
        state = self._state
        obstacle = item_obstacle(row, state.now_ms, state.work.get, state.index.live)
        if obstacle is None and not row.spec.template:
            said = [work_defaults.left_to_workers(state, row.spec), *work_defaults.unknown_words(state, row.spec)]
            return Obstacle("unclaimed", "; ".join(said))
        return obstacle or input_obstacle(row, partial(availability.unserved, state)) or self._exclusive(row)

    def _exclusive(self, row: Work) -> Obstacle | None:
        if row.work in self._next.given or self._next.could_run(row):
            return None
        spec = row.spec
        return Obstacle("exclusive", f"another {spec.work_type} of {spec.config or 'no config'} starts first")

    def _without_room(self, row: Work) -> Why:
        """Why no node takes an item that lacks nothing else."""
        state, needs = self._state, self._state.needs_of(row.spec)
        lacked = lacked_of(state, row.spec.template, row.spec.config)
        if not state.peers:
            text = "no node has joined the cluster"
            return _why(row.status, text, [Obstacle("no_peers", text)])
        now: list[Obstacle] = []
        never: list[Obstacle] = []
        for peer in _spread(list(state.peers.values())):
            lasting = placement_obstacle(at_best(peer), row.spec.work_type, needs, (), state.limits, lacked)
            if lasting is None:
                now.append(self._at(peer, row))
            else:
                never.append(lasting)
        absent = [Obstacle("host_absent", text) for text in _absent_hosts(state, needs)]
        if absent or now:
            return _why(row.status, "no node has room for it now", [*absent, *now])
        text = "no node could run it, even an idle one; add one that can, or change its needs"
        return _why(row.status, text, never)

    def of_room(self, peer: Peer, work_type: str, needs: Needs, lacked: tuple[str, ...]) -> Obstacle:
        """Why a node has no room for something, and what changes that."""
        name, limits = peer.peer, self._state.limits
        text = f"another job on the GPUs of {name} would not make them play more, as far as was measured"
        obstacle = placement_obstacle(peer, work_type, needs, self._jobs(name), limits, lacked) or Obstacle(
            "sharing", text
        )
        if placement_obstacle(peer, work_type, needs, (), limits, lacked) is None:
            return _with(obstacle, "a job there has to end first")
        if obstacle.code == "gpu" and peer.gpu_drains:
            return _with(obstacle, f"`ringrift-node gpus undrain {name} {peer.gpu_drains[0].gpu}` puts it back")
        if obstacle.code == "gpu" and any(gpu.foreign_bytes for gpu in peer.facts.gpus):
            return _with(obstacle, "programs outside the cluster use its GPUs")
        return _with(obstacle, REMEDIES.get(obstacle.code, "").format(node=name))

    def _at(self, peer: Peer, row: Work) -> Obstacle:
        """What keeps an item from a node that it is not given."""
        state, spec, name = self._state, row.spec, peer.peer
        needs = state.needs_of(spec)
        rooms = nodes_of(state).for_work
        demand = demand_of(state, spec.work_type, spec.config, needs, spec.template)
        if rooms.look(state, demand, peer, self._jobs(name)) is None:
            return self.of_room(peer, spec.work_type, needs, demand.lacked)
        given = self._given.get(name)
        if given is None or rooms.look(state, demand, peer, rooms.jobs(name)) is not None:
            if verdict_goes_on(state):
                return Obstacle("verdict", "the next match of a new model is queued in a moment and goes first")
            others = len(self._next.given)
            return Obstacle(
                "turn", f"{others} other {'item has its' if others == 1 else 'items have their'} turn first"
            )
        other, waits = given
        if waits:
            return Obstacle("room_kept", f"the room on {name} is kept for {other}")
        return Obstacle("turn", f"{other} has its turn first and gets the room on {name}")

    @cached_property
    def _given(self) -> dict[str, tuple[str, bool]]:
        """By node, the first item that gets room there next, and whether jobs have to end before."""
        found: dict[str, tuple[str, bool]] = {}
        for work, room in self._next.given.items():
            found.setdefault(room.peer.peer, (work, bool(room.jobs)))
        return found

    # --- nodes ------------------------------------------------------------------------------------------------------

    def of_node(self, peer: Peer) -> Why:
        """Why a node gets no more work than it has."""
        state, name = self._state, peer.peer
        obstacle = peer_obstacle(peer, "", Needs(cpu_slots=0), (), state.limits)
        if obstacle is not None:
            obstacle = _with(obstacle, REMEDIES.get(obstacle.code, "").format(node=name))
        elif not peer.facts.cpu_slots and not peer.facts.gpus:
            text = (
                f"{name} offers no GPU and no CPU slots; it does when it is started with `--cpu-slots N`, or with"
                " `cpu_slots = N` in its settings file"
            )
            obstacle = Obstacle("no_offer", text)
        obstacle = obstacle or self._halt()
        if obstacle is not None:
            return _why(peer.status, obstacle.detail, [obstacle])
        given = self._next.given.items()
        starts = next((work for work, room in given if room.peer.peer == name and not room.jobs), "")
        if starts:
            return Why(peer.status, f"{starts} starts on {name} in a moment")
        count = len(self._jobs(name))
        does = f"{name} runs {count} job{'s' * (count > 1)}" if count else f"{name} is idle"
        if name in self._given:
            text = (
                f"{does}, and its room is kept for {self._given[name][0]}, which starts when the jobs there have ended"
            )
            return _why(peer.status, text, [Obstacle("room_kept", text)])
        waiting = list(self._waiting())
        if not waiting:
            text = f"{does}, and nothing waits"
            configs = [(key, config) for key, config in _spread([*state.configs().items()]) if config.enabled]
            why = [Obstacle("no_work", f"{key}: {idle_stage(state, key, one, 'selfplay')}") for key, one in configs]
            text += "" if why else "; `ringrift-node pipeline` says what each config does next"
            return _why(peer.status, text, why or [Obstacle("no_work", text)])
        found = []
        for row in waiting:
            obstacle = self._of_itself(row) or self._at(peer, row)
            found.append(Obstacle(obstacle.code, f"{row.work}: {obstacle.detail}"))
        return _why(peer.status, f"{does}, and nothing that waits can start there now", found)

    def _waiting(self) -> Iterator[Work]:
        """Of each type and config that waits the first item that lacks only a node, else its first one."""
        work = self._state.work
        for _, _, group in _spread([one for one in self._state.index.groups() if len(one[2].queue)]):
            rows = [work[name] for _, _, name in islice(group.queue, MAX_ITEMS)]
            yield next((row for row in rows if self._of_itself(row) is None), rows[0])

    def _jobs(self, node: str) -> list[Job]:
        return [self._state.jobs[job] for job in self._state.index.live_jobs_of(node)]


def _with(obstacle: Obstacle, remedy: str) -> Obstacle:
    return Obstacle(obstacle.code, f"{obstacle.detail}; {remedy}") if remedy else obstacle


def _why(status: str, text: str, found: Sequence[Obstacle]) -> Why:
    """A sentence with the most frequent reasons. What is about to change comes before what may last."""
    first = {one.code: one.detail for one in reversed(found)}
    reasons = [Reason(code, count, first[code]) for code, count in Counter(one.code for one in found).items()]
    order = sorted(reasons, key=lambda one: (one.code not in ("turn", "room_kept", "host_absent"), -one.count))
    named = "; ".join(map(_counted, order[:MAX_NAMED]))
    return Why(status, text if named == text else f"{text}: {named}", tuple(order))


def _counted(reason: Reason) -> str:
    """The sentence of a reason, with how many others give it too."""
    said, semicolon, remedy = reason.detail.partition("; ")
    others = f" ({reason.count - 1} more like it)" if reason.count > 1 else ""
    return f"{said}{others}{semicolon}{remedy}"


def _spread(things: Sequence[T]) -> Iterable[T]:
    """All of them, or some that are spread evenly."""
    return islice(things, 0, None, -(-len(things) // MAX_ASKED) or 1)


def at_best(peer: Peer) -> Peer:
    """A node as it is when it is well, and nothing else runs on its machine."""
    gpus = tuple(replace(gpu, fault="", foreign_bytes=0) for gpu in peer.facts.gpus)
    facts = replace(peer.facts, not_ready="", gpus=gpus, disk_free_bytes=peer.facts.disk_bytes)
    well = replace(peer, left="", status=PeerStatus.ALIVE, draining=False, held_until_ms=0, gpu_drains=())
    return replace(well, facts=facts)


def _absent_hosts(state: State, needs: Needs) -> list[str]:
    """SSH hosts that could run an item, but that their gateway has never reached."""
    return [
        f"host {name} has never been reached by its gateway {setting.gateway}, whose log says why"
        for name, setting in state.hosts().items()
        if setting.enabled
        and name not in state.peers
        and (name in needs.peers or not needs.peers)
        and {SSH, *setting.labels}.issuperset(needs.labels)
        and (needs.peers or SSH in needs.labels)
    ]

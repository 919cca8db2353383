"""Judges a node for a work item: usable, last choice or barred. `node_objections` supplies the evidence.

A node on which jobs fail at once is always idle, so in a busy cluster it would get every item although it ranks last.
Strong evidence therefore bars a node, and the item waits for the others. A bar gives way, and leaves its nodes as last
choices, if the nodes that remain could not run the item even when idle. A node that has missed heartbeats counts until
it is dead. Only an absolute objection never gives way.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from ringrift_cluster.scheduler import node_objections
from ringrift_cluster.scheduler.evaluation_nodes import copy_node_as_reachable
from ringrift_cluster.scheduler.node_objections import Force, Objection
from statemachine.commands.work import AddWork
from statemachine.conditions import Condition
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.settings.game_configs import Stage
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.gang_members import GangNodePool, iter_gang_pools_of_node
from statemachine.work.project_versions import programs_missing_on_nodes


class Standing(IntEnum):
    USABLE = 0
    LAST_CHOICE = 1
    BARRED = 2


class Judgement(NamedTuple):
    standing: Standing
    #: Orders the last choices; see `Objection`.
    penalty: int = 0
    #: Why the node is not usable.
    condition: Condition | None = None

    @property
    def sort_key(self) -> tuple[Standing, int]:
        return self.standing, self.penalty


USABLE = Judgement(Standing.USABLE)
#: The work type, config, template, resource requirements and fixed code version of an item.
type WorkClass = tuple[str, str, str, Needs | None, str]


def get_work_class(spec: AddWork) -> WorkClass:
    return spec.work_type, spec.config, spec.template, spec.needs, spec.version


def build_spec_of_stage(work_type: str, config: str, stage: Stage) -> AddWork:
    """Return a stand-in for the future items of a stage."""
    return AddWork("", work_type, config, template=stage.template, needs=stage.needs)


class NodeJudge:
    """Judges nodes in one cluster state, for an item or for the specification of an item that has never run.

    The judge keeps no reference to the state, because the cache that owns it must not keep a state alive.
    """

    def __init__(self) -> None:
        self._general_objection: Objection | None = None
        self._classes: dict[WorkClass, tuple[list[Objection], Mapping[str, Judgement]]] = {}
        #: The gang pools of the nodes that were found suitable for a class, and the nodes that are still unexamined.
        self._searches: dict[WorkClass, tuple[dict[str, list[GangNodePool]], Iterator[Peer]]] = {}

    def judge_node(self, state: State, name: str, item: Work | AddWork, jobs: Sequence[Job] = ()) -> Judgement:
        """Judge a node for an item, as if the node ran only `jobs`."""
        spec = item.spec if isinstance(item, Work) else item
        if obstacle := _find_obstacle(state, state.peers[name], spec, jobs):
            return Judgement(Standing.BARRED, condition=obstacle)
        return self.judge_doubtful_nodes(state, item).get(name, USABLE)

    def is_node_usable(self, state: State, name: str, item: Work | AddWork, jobs: Sequence[Job] = ()) -> bool:
        return name in state.peers and self.judge_node(state, name, item, jobs) is USABLE

    def judge_doubtful_nodes(self, state: State, item: Work | AddWork) -> Mapping[str, Judgement]:
        """Judge all nodes against which there is an objection. Any other node is usable if it has room for the item."""
        spec = item.spec if isinstance(item, Work) else item
        class_objections, class_judgements = self._judge_class(state, spec)
        test_objections = _keep_relevant(node_objections.iter_test_objections(state, spec))
        own_objections = (
            _keep_relevant(node_objections.iter_item_objections(state, item)) if isinstance(item, Work) else []
        )
        if not test_objections and not own_objections:
            return class_judgements
        return self._weigh_objections(state, spec, [*test_objections, *class_objections, *own_objections])

    def find_barred_nodes(self, state: State, item: Work | AddWork) -> dict[str, Condition]:
        """Return the nodes that do not get an item although they may have room for it, each with the reason."""
        return {
            name: judgement.condition
            for name, judgement in self.judge_doubtful_nodes(state, item).items()
            if judgement.standing is Standing.BARRED and judgement.condition
        }

    def list_refused_scopes[D](self, state: State, item: Work, demand: D) -> list[D | WorkClass]:
        """Return the demand or the class whose other items need not be tried, after an item has found no node."""
        if not self.find_barred_nodes(state, item):
            return [demand]
        _, class_judgements = self._judge_class(state, item.spec)
        return [get_work_class(item.spec)] if self.judge_doubtful_nodes(state, item) is class_judgements else []

    def _judge_class(self, state: State, spec: AddWork) -> tuple[list[Objection], Mapping[str, Judgement]]:
        key = get_work_class(spec)
        if key not in self._classes:
            self._general_objection = self._general_objection or node_objections.find_general_objection(state)
            objections = _keep_relevant([self._general_objection, *node_objections.iter_class_objections(state, spec)])
            self._classes[key] = objections, self._weigh_objections(state, spec, objections)
        return self._classes[key]

    def _weigh_objections(self, state: State, spec: AddWork, objections: list[Objection]) -> dict[str, Judgement]:
        """If two bars together would leave too few nodes, the later one gives way."""
        judgements: dict[str, Judgement] = {}
        barred: set[str] = set()
        for objection in sorted(objections, key=lambda objection: objection.force is not Force.ABSOLUTE):
            standing = Standing.LAST_CHOICE
            if self._does_objection_bar(state, spec, objection, barred):
                standing = Standing.BARRED
            for name, condition in objection.conditions.items():
                if name not in barred and (standing, objection.penalty) > judgements.get(name, USABLE).sort_key:
                    judgements[name] = Judgement(standing, objection.penalty, condition)
            if standing is Standing.BARRED:
                barred.update(objection.conditions)
        return judgements

    def _does_objection_bar(self, state: State, spec: AddWork, objection: Objection, barred: Collection[str]) -> bool:
        if objection.force in (Force.ABSOLUTE, Force.PREFERENCE):
            return objection.force is Force.ABSOLUTE
        missing_count = 0
        if objection.force is Force.BAR_OF_MINORITY:
            missing_count = sum(bool(_list_pools(state, state.peers[name], spec)) for name in objection.conditions)
        pool_sizes: Counter[GangNodePool] = Counter()
        for name, pools in self._iter_suitable_nodes(state, spec):
            if name not in barred and name not in objection.conditions:
                missing_count -= 1
                pool_sizes.update(pools)
                if missing_count <= 0 and max(pool_sizes.values()) >= state.resource_needs(spec).nodes:
                    return True
        return False

    def _iter_suitable_nodes(self, state: State, spec: AddWork) -> Iterator[tuple[str, list[GangNodePool]]]:
        """Examine the nodes on demand, because one or two of them usually decide whether a bar holds."""
        key = get_work_class(spec)
        if key not in self._searches:
            self._searches[key] = {}, iter(list(state.peers.values()))
        pools_by_node, unexamined_nodes = self._searches[key]
        yield from pools_by_node.items()
        for peer in unexamined_nodes:
            if pools := _list_pools(state, peer, spec):
                pools_by_node[peer.peer] = pools
                yield peer.peer, pools


def _keep_relevant(objections: Iterable[Objection]) -> list[Objection]:
    return [objection for objection in objections if objection.conditions]


def _find_obstacle(state: State, peer: Peer, spec: AddWork, jobs: Sequence[Job] = ()) -> Condition | None:
    """Return what rules a node out regardless of any objection, such as a quarantine or a missing program."""
    missing_programs = programs_missing_on_nodes(state, spec.template, spec.config, spec.version)
    return find_placement_obstacle(
        peer, spec.work_type, state.resource_needs(spec), jobs, state.limits, missing_programs
    )


def _list_pools(state: State, peer: Peer, spec: AddWork) -> list[GangNodePool]:
    """Return the gang pools in which an idle node could run an item. All nodes form one pool for other items."""
    peer, needs = copy_node_as_reachable(peer), state.resource_needs(spec)
    pools = iter_gang_pools_of_node(peer, needs) if needs.nodes > 1 else [(GangNodePool("", ""), peer)]
    return [pool for pool, member in pools if _find_obstacle(state, member, spec) is None]

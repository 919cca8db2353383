"""Populations: branches that learn from each other's games, and go on from the strongest of them.

Who goes on from whom, and with which settings, is decided by the leader. Each round is kept once, in one step with what
it changes, so a new leader goes on where the last one was.
"""

from __future__ import annotations

from statemachine.commands.branches import StartBranches
from statemachine.commands.populations import EndRound, StartPopulation
from statemachine.errors import Code, Refused
from statemachine.experiments import branches
from statemachine.schema.populations import Population
from statemachine.state import Txn


def start(txn: Txn, cmd: StartPopulation) -> dict[str, object]:
    """Start all members of a population; the same command again changes nothing."""
    name, parent, group = cmd.population, cmd.parent, cmd.group
    members = [spec.branch for spec in cmd.members]
    old = txn.populations.get(name)
    if old is not None:
        if old.spec == cmd:
            return {"population": name, "members": members, "repeat": True}
        raise Refused(Code.CONFLICT, f"population {name!r} exists; choose another name")
    if any(row.spec.group == group for row in txn.state.index.branches.get(parent, {}).values()):
        raise Refused(Code.CONFLICT, f"branches of {parent} are called {group!r}; choose another name")
    for spec in cmd.members:
        if (spec.parent, spec.group) != (parent, group):
            raise Refused(Code.INVALID, f"branch {spec.branch!r} is of another config or group than the others")
        if spec.machine_ms or not cmd.vary.keys() <= spec.changes.keys():
            raise Refused(Code.INVALID, f"branch {spec.branch!r} has machine time of its own, or lacks what varies")
    branches.start(txn, StartBranches(cmd.members))
    txn.populations.put(name, Population(cmd))
    txn.emit("PopulationStarted", name, config=parent, members=str(len(members)), vary=", ".join(cmd.vary))
    return {"population": name, "members": members}


def end_round(txn: Txn, cmd: EndRound) -> bool:
    """Keep a round and do what follows from it; false when it is known."""
    row, said = txn.populations.require(cmd.population), cmd.round
    if row.rounds and said.number <= row.rounds[-1].number:
        return False
    if said.weakest:
        branches.restart(txn, said.weakest, said.strongest, said.changes)
    txn.populations.change(cmd.population, rounds=(*row.rounds, said))
    who = {"weakest": said.weakest, "strongest": said.strongest}
    txn.emit("PopulationRoundEnded", cmd.population, config=row.spec.parent, round=str(said.number), **who)
    return True

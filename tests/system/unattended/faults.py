"""Takes one random machine away at a time, so the quorum always remains."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterator

from tests.system.unattended.machines import Machine, Site
from tests.system.unattended.record import Outage, Record
from tests.system.unattended.workstation import Workstation

KINDS = ("kill", "freeze", "cut-off", "replace")
#: After these times, the cluster considers a machine alive, suspect, suspect and dead.
ABSENCES_S = (20, 70, 130, 200)
#: The operator begins to replace a machine only when the cluster must have recovered without help.
OPERATOR_DELAY_S = 125


class FaultInjector:
    def __init__(
        self, site: Site, workstation: Workstation, record: Record, read_clock: Callable[[], float], seed: int
    ) -> None:
        self._site = site
        self._workstation = workstation
        self._record = record
        self._read_clock = read_clock
        self._random = random.Random(seed)
        self._kinds = self._shuffle_kinds()

    def _shuffle_kinds(self) -> Iterator[str]:
        while True:
            yield from self._random.sample(KINDS, len(KINDS))

    def inject_fault(self) -> None:
        """Return when the machine is back, or has been replaced."""
        kind = next(self._kinds)
        machine = self._random.choice(list(self._site.machines.values()))
        absence_s = OPERATOR_DELAY_S if kind == "replace" else self._random.choice(ABSENCES_S)
        outage = Outage(kind, machine.name, machine.name.startswith("voter"), self._read_clock())
        print(f"== minute {outage.start_s / 60:.1f}: {kind} {machine.name} for {absence_s} s", flush=True)
        self._record.outages.append(outage)
        machine.has_fault = True
        self._take_away(machine, kind)
        time.sleep(absence_s)  # The duration is part of the fault, and the default timeouts need real time.
        outage.lost_until_s = self._read_clock()
        if kind == "replace":
            self._site.remove_machine(machine.name)
            new_machine = self._site.add_machine("voter" if outage.is_voter else "worker")
            self._workstation.replace_machine(machine, new_machine, is_voter=outage.is_voter)
        else:
            self._bring_back(machine, kind)
            machine.has_fault = False
        outage.end_s = self._read_clock()

    def _take_away(self, machine: Machine, kind: str) -> None:
        if kind == "freeze":
            machine.signal_processes(signal.SIGSTOP)
        elif kind == "cut-off":
            machine.set_link("down")
        else:
            machine.power_off()
        if kind == "replace":
            machine.erase_data()

    def _bring_back(self, machine: Machine, kind: str) -> None:
        if kind == "freeze":
            machine.signal_processes(signal.SIGCONT)
        elif kind == "cut-off":
            machine.set_link("up")
        else:
            machine.boot()

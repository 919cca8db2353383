"""The chaos scenario: three voters, followers with agents, many short jobs, and random fault injection.

Faults: an agent's node process is killed or frozen; a shim, a program or a voter is killed; an ephemeral node
ends with or without notice and returns with an empty disk.

Checks: every item is counted once, its output survives the loss of all ephemeral nodes, no two processes of an item
overlap unless the earlier job was lost and the item is not unique, no process is left running, the agents' state
databases match the cluster state, and all nodes report the same digest.
"""

from __future__ import annotations

import itertools
import json
import os
import random
import shutil
import signal
import sqlite3
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Restart, Template
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until
from tests.system.chaos.checks import list_outlasting_fences, lives, miscounted, overlaps
from tests.system.chaos.ephemeral import EphemeralNodes

PROGRAM = Path(__file__).with_name("program.py")
HABITS = ("plain", "plain", "plain", "deaf", "parent")
TIMING = st.Timing(
    heartbeat_ms=1_000,
    suspect_after_ms=3_000,
    dead_after_ms=6_000,
    lease_ms={"default": 12_000},
    start_within_ms=10_000,
    backoff_ms=100,
    backoff_cap_ms=500,
    grace_ms=500,
)
#: A killed program is restarted once on its node, after a delay long enough for another fault to occur during it.
RESTART = Restart(attempts=1, on=("infrastructure", "user"), delay_ms=500, cap_ms=500)
#: Injected faults must not make the cluster put nodes on hold, or few jobs would run.
LIMITS = st.Limits(failures_before_hold=10_000, flaps_before_hold=10_000, poisoned_after_peers=1_000)
#: A voter that was killed after it received an output finds the file at its next listing.
ARTIFACTS = st.Artifacts(manifest_age_ms=10_000)


@dataclass
class Story:
    """A record of the run's actions, for diagnosing failures."""

    started_s: float = field(default_factory=time.monotonic)
    lines: list[str] = field(default_factory=list)
    done: Counter[str] = field(default_factory=Counter)

    def tell(self, kind: str, text: str) -> None:
        self.done[kind] += 1
        self.lines.append(f"{time.monotonic() - self.started_s:8.2f} s  {kind}: {text}")


class Chaos:
    def __init__(self, folder: Path, jobs: int, agents: int, seed: int, every_s: float, ephemeral: int) -> None:
        """Set up a run in which `every_s` is the mean time between faults."""
        self.cluster = TestCluster(folder, voters=3, followers=agents, cpu_slots=2)
        self.cluster.configure_nodes()
        self.ephemeral = EphemeralNodes(self.cluster, ephemeral)
        self.marks = folder / "marks"
        self.story = Story()
        self._rng = random.Random(seed)
        self._every_s = every_s
        #: The ways in which ephemeral nodes end. They take turns, so that a short run has each kind.
        self._notices = itertools.cycle((None, signal.SIGTERM, None, signal.SIGUSR1))
        self._works = [f"w{number}" for number in range(jobs)]
        #: Restart time of each node that is down.
        self._down: dict[str, float] = {}
        #: Resume time of each frozen node.
        self._frozen: dict[str, float] = {}

    def run(self, within_s: float) -> list[str]:
        """Start the cluster, inject faults until all items finish, and return the invariant violations."""
        self.cluster.start_nodes()
        self._submit()
        self._rage(within_s)
        for node in self.ephemeral.nodes:
            self.ephemeral.destroy(node)
        for name in list(self._down):
            self.cluster.nodes[name].start()
        self._down.clear()
        for name in list(self._frozen):
            self._thaw(name)
        return self._verdict()

    def _submit(self) -> None:
        argv = ("{python}", "-I", "-S", str(PROGRAM), str(self.marks), "{work}", "{seconds}", "{habit}")
        template = Template(argv=argv, require_outputs=("games",), require_counts=("games",), restart=RESTART)
        leader = self.cluster.leader()
        leader.propose(
            ChangeSetting("timing", settings_codec.encode(TIMING)),
            ChangeSetting("limits", settings_codec.encode(LIMITS)),
            ChangeSetting("artifacts", settings_codec.encode(ARTIFACTS)),
            ChangeSetting("template/chaos", settings_codec.encode(template)),
        )
        rng = self._rng
        items = [
            AddWork(
                work=work,
                work_type="selfplay",
                config="hex8_2p",
                template="chaos",
                unique=work if number % 2 else "",  # Only the jobs of such an item stop with their lease.
                max_attempts=50,  # Each killed program uses one attempt.
                params={"seconds": f"{rng.uniform(0.2, 1.5):.2f}", "habit": rng.choice(HABITS)},
            )
            for number, work in enumerate(self._works)
        ]
        for at in range(0, len(items), 50):
            leader.propose(*items[at : at + 50])

    # --- faults -------------------------------------------------------------------------------------------------

    def _rage(self, within_s: float) -> None:
        until, ended = time.monotonic() + within_s, 0
        while ended < len(self._works):
            if time.monotonic() > until:
                raise AssertionError(f"{ended} of {len(self._works)} items ended within {within_s:g} s")
            pause = time.monotonic() + self._rng.expovariate(1 / self._every_s)
            while time.monotonic() < pause:
                self._raise_the_dead()
                time.sleep(0.05)
            faults: list[tuple[Callable[[], None], int]] = [
                (self._kill_agent, 3),
                (self._kill_shim, 3),
                (self._kill_program, 3),
                (self._kill_voter, 1),
                (self._freeze_agent, 1),
                (self._end_ephemeral_node, 3 if self.ephemeral.nodes else 0),
            ]
            (fault,) = self._rng.choices([f for f, _ in faults], [weight for _, weight in faults])
            fault()
            ended = self._ended(ended)

    def _ended(self, before: int) -> int:
        for node in self.cluster.list_running_nodes():
            try:
                counts = node.get("/status")["work_queue"]["by_status"]
            except OSError, ValueError, KeyError:
                continue
            except Exception as error:  # noqa: BLE001 - whatever a node that is being killed makes of a request
                self.story.tell("unanswered", f"{node.name}: {type(error).__name__}")
                continue
            return int(sum(counts.get(word, 0) for word in ("completed", "failed", "cancelled", "expired")))
        return before

    def _end_ephemeral_node(self) -> None:
        if working := self.ephemeral.working():
            node, number = self._rng.choice(working), next(self._notices)
            if number is None:
                self.ephemeral.destroy(node)
            else:
                self.ephemeral.give_notice(node, number)
            self.story.tell(f"ephemeral node ended {'with' if number else 'without'} notice", node.name)

    def _raise_the_dead(self) -> None:
        for name in self.ephemeral.replace_ended():
            self.story.tell("started with an empty disk", name)
        for name, at_s in list(self._down.items()):
            if time.monotonic() >= at_s:
                del self._down[name]
                self.cluster.nodes[name].start()
                self.story.tell("started", name)
        for name, at_s in list(self._frozen.items()):
            if time.monotonic() >= at_s:
                self._thaw(name)

    def _thaw(self, name: str) -> None:
        del self._frozen[name]
        process = self.cluster.nodes[name].process
        assert process is not None
        process.send_signal(signal.SIGCONT)
        self.story.tell("thawed", name)

    def _agents_up(self) -> list[NodeProcess]:
        return [n for n in self.cluster.list_running_nodes() if n.role == "follower" and n.name not in self._frozen]

    def _freeze_agent(self) -> None:
        up = self._agents_up()
        if len(up) > 1:
            # A node that resumes after its leases expire must not continue jobs that were reassigned.
            node, away_s = self._rng.choice(up), self._rng.choice((1.0, 5.0, 20.0))
            assert node.process is not None
            node.process.send_signal(signal.SIGSTOP)
            self._frozen[node.name] = time.monotonic() + away_s
            self.story.tell("agent frozen", f"{node.name}, for {away_s:.1f} s")

    def _kill_node(self, kind: str, node: NodeProcess, away_s: float) -> None:
        node.kill()
        self._down[node.name] = time.monotonic() + away_s
        self.story.tell(kind, f"{node.name}, for {away_s:.1f} s")

    def _kill_agent(self) -> None:
        up = self._agents_up()
        if len(up) > 1:
            # Some outages outlast the lease, so the shims terminate the jobs and other nodes receive the items.
            away_s = self._rng.choice((0.0, 0.5, 2.0, 5.0, 15.0))
            self._kill_node("agent killed", self._rng.choice(up), away_s)

    def _kill_voter(self) -> None:
        voters = [n for n in self.cluster.nodes.values() if n.role == "voter"]
        if all(n.alive for n in voters):
            self._kill_node("voter killed", self._rng.choice(voters), self._rng.uniform(0.0, 3.0))

    def _kill_shim(self) -> None:
        self._kill_one("shim killed", self.shims())

    def _kill_program(self) -> None:
        self._kill_one("program killed", self.programs())

    def _kill_one(self, kind: str, among: list[psutil.Process]) -> None:
        if not among:
            return
        victim = self._rng.choice(sorted(among, key=lambda p: p.pid))
        try:
            words = " ".join(victim.cmdline()[-3:])
            os.kill(victim.pid, signal.SIGKILL)
        except psutil.NoSuchProcess, ProcessLookupError:
            return
        self.story.tell(kind, f"{victim.pid} {words}")

    # --- looking ------------------------------------------------------------------------------------------------

    def shims(self) -> list[psutil.Process]:
        """Return the shim processes of this cluster's jobs."""
        return [p for p, line in _processes() if any(w.endswith("shim.py") for w in line) and self._is_ours(line)]

    def programs(self) -> list[psutil.Process]:
        """Return the job programs and the child processes that they left behind."""
        return [p for p, line in _processes() if str(self.marks) in line]

    def _is_ours(self, line: list[str]) -> bool:
        return any(word.startswith(str(self.cluster.folder)) for word in line)

    def _verdict(self) -> list[str]:
        cluster, problems = self.cluster, []
        for node in cluster.nodes.values():
            wait_until(lambda node=node: node.get("/status")["ready"], f"{node.name} to be ready", 60.0)
        leader = cluster.leader()
        wait_until(lambda: leader.get("/jobs")["active_total"] == 0, "all jobs to end", 60.0)
        try:
            wait_until(lambda: not self.shims() and not self.programs(), "all processes to end", 30.0)
        except AssertionError:
            problems += [f"still runs: {p.pid} {' '.join(p.cmdline())}" for p in (*self.shims(), *self.programs())]
        try:
            wait_until(lambda: not self._unsettled(), "all ledgers to be settled", 30.0)
        except AssertionError:
            problems += [f"a ledger still holds {entry}" for entry in self._unsettled()]
        cluster.wait_for_same_digest()

        def lost_results() -> list[str]:
            return self.ephemeral.lost_results(leader.get("/state/dump")["tables"]["artifacts"])

        try:
            wait_until(lambda: not lost_results(), "all outputs to be on permanent nodes", 30.0)
        except AssertionError:
            problems += lost_results()
        tables: dict[str, dict[str, Any]] = leader.get("/state/dump")["tables"]
        found = lives(self.marks.read_text().splitlines())
        problems += overlaps(found, list_outlasting_fences(tables))
        problems += miscounted(self._works, tables, found)
        jobs = tables["jobs"].values()
        again = sum("restarts" in job for job in jobs)
        counts = f"{len(found)} starts left marks, {len(jobs)} jobs were granted, {again} started again on their node"
        names = {node.name for node in self.ephemeral.nodes}
        on_ephemeral = sum(job["actual"] == "succeeded" and job["peer"] in names for job in jobs)
        self.story.tell("attempts", f"{counts}, {on_ephemeral} succeeded on ephemeral nodes")
        return problems

    def _unsettled(self) -> list[str]:
        held = []
        for node in self.cluster.nodes.values():
            path = node.folder / "ledger.sqlite"
            if path.exists():
                database = sqlite3.connect(f"file:{path}?mode=ro", uri=True)
                rows = database.execute("select job, fence from attempt").fetchall()
                database.close()
                held += [f"{node.name}: {job} under {fence}" for job, fence in rows]
        return held

    def close(self) -> None:
        for node in self.ephemeral.nodes:
            self.ephemeral.destroy(node)
        self.cluster.stop()
        for process in (*self.shims(), *self.programs()):
            try:
                process.kill()
            except psutil.NoSuchProcess:
                continue


def _processes() -> list[tuple[psutil.Process, list[str]]]:
    return [(p, p.info["cmdline"] or []) for p in psutil.process_iter(["cmdline"])]


def run(
    folder: Path, *, jobs: int, agents: int, seed: int, every_s: float, within_s: float, ephemeral: int = 0
) -> Story:
    """Run one complete scenario. On failure, raise AssertionError with the violations and the action history."""
    chaos = Chaos(folder, jobs, agents, seed, every_s, ephemeral)
    try:
        problems = chaos.run(within_s)
    except AssertionError as error:
        problems = [str(error)]
    finally:
        chaos.close()
    if problems:
        kept = folder / "story.json"
        kept.write_text(json.dumps({"problems": problems, "story": chaos.story.lines}, indent=1))
        story = "\n".join(chaos.story.lines)
        raise AssertionError(
            "\n".join(["", *problems[:20], "", f"what was done (seed {seed}; all of it is in {folder}):", story])
        )
    shutil.rmtree(folder, ignore_errors=True)
    return chaos.story

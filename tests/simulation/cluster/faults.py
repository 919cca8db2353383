"""The faults that happen to machines and to the leader."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from statemachine.schema.work import OPEN_WORK
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory
from tests.simulation.cluster.agents import Agents
from tests.simulation.cluster.disks import MARGIN_BYTES, Disks
from tests.simulation.cluster.machines import GANG_NETWORK, GPU_SPEEDS, Disk, GameDefect, Machine, build_facts
from tests.simulation.cluster.memory_kills import kill_node_with_jobs, restart_killed_node
from tests.simulation.cluster.programs import BREAKABLE_STAGES
from tests.simulation.cluster.scenario import CONFIGS, POD_JOIN_TOKEN
from tests.simulation.cluster.units import GIB, MIB, MINUTE_MS
from tests.simulation.cluster.world import World

#: The durations of outages in minutes. The longest exceeds the time for which a dead node stays listed.
OUTAGE_MINUTES = (1, 4, 20, 45, 90, 150)
#: The durations of disconnections in minutes. The longest exceeds every lease but that of training.
DISCONNECTION_MINUTES = (1, 2, 4, 10, 20)
#: The delays before a killed node restarts. The longest exceeds the lease of most jobs.
RESTART_MINUTES = (0.5, 1.5, 6)
#: A pod with a shorter life knows its end, like a pilot.
MAX_PILOT_MINUTES = 20
#: The bandwidths of slow links. On the slowest, a model alone takes longer than a job's start limit.
LINK_BYTES_PER_S = (100_000, 500_000, 2_500_000)
#: The longest delay of a program, which may have to finish after the faults have ended.
MAX_DELAY_MS = 45 * MINUTE_MS
#: The space above the low-disk threshold that a filled disk has left: none, room for games, or for a few large files.
ROOM_BYTES = (-GIB, 16 * MIB, 512 * MIB)
#: The room that a crowded store lacks: that of a few game files, or of a model.
MISSING_BYTES = (5_000, 20 * MIB)


class Faults:
    def __init__(self, world: World, agents: Agents, disks: Disks) -> None:
        self._world = world
        self._rng = world.rng
        self._agents = agents
        self._disks = disks
        #: Each fault with the average number of minutes between two of its occurrences.
        self._faults = (
            (self._start_pod, 20),
            (self._switch_off_machine, 70),
            (self._shut_down_machine, 180),
            (self._lose_disk, 500),
            (self._interrupt_upload, 15),
            (self._reclaim_rented_machine, 200),
            (self._cut_off_rented_machine, 120),
            (self._disconnect_busy_machine, 60),
            (self._slow_down_link, 120),
            (self._slow_down_program, 90),
            (self._fill_disk, 180),
            (self._crowd_store, 120),
            (self._break_gpus, 240),
            (self._fail_leader, 40),
            (self._tear_checkpoint, 60),
            (self._start_notebook, 300),
            (self._break_stage, 360),
            (self._kill_node_with_jobs, 180),
            (self._spoil_games, 240),
        )

    def inject_at_random(self) -> None:
        for inject, mean_minutes in self._faults:
            if self._world.is_due_at_random(mean_minutes):
                inject()

    def heal(self) -> None:
        """End every outage, repair every link, free every disk, and fix every GPU and program."""
        self._agents.broken_stages.clear()
        for machine in self._world.machines.values():
            _reconnect(machine)
            _repair_link(machine)
            _free_disk(machine)
            _repair_gpus(machine)
            machine.game_defect = None
            if machine.is_permanent:
                _end_outage(machine)
        self._enlarge_shared_memory()

    def _enlarge_shared_memory(self) -> None:
        """Restart the nodes that an open item avoids, as `why` advises. A gang may have no other nodes left."""
        state = self._world.state
        open_items = (item for item in state.work.values() if item.status in OPEN_WORK)
        short_nodes = {name for item in open_items for name in find_nodes_short_of_shared_memory(state, item)}
        for name in sorted(short_nodes & self._world.machines.keys()):
            self._world.record_event("larger shared memory", name)
            self._world.machines[name].power_off()
            self._world.machines[name].power_on()

    def _break_stage(self) -> None:
        stage = self._rng.choice(CONFIGS), self._rng.choice(BREAKABLE_STAGES)
        self._world.record_event("bug", stage)
        self._agents.broken_stages.add(stage)
        self._world.schedule(self._rng.uniform(15, 45), partial(self._agents.broken_stages.discard, stage))

    def _spoil_games(self) -> None:
        """Break the self-play of one machine per run, until the administrator responds to the alert."""
        world = self._world
        machines = [machine for machine in world.machines.values() if machine.facts.gpus and not machine.defect]
        if not any(world.event_counts[defect] for defect in GameDefect):
            # Most pods would end before other nodes have played their models.
            machine = self._rng.choice([machine for machine in machines if machine.is_permanent or machine.is_rented])
            machine.game_defect = self._rng.choice(list(GameDefect))
            world.record_event(machine.game_defect, machine.name)

    def _start_pod(self) -> None:
        name = f"pod-{self._world.next_serial()}"
        gpu_model = self._rng.choice(("L4", *GPU_SPEEDS))
        facts = build_facts(name, gpus=1, gpu_model=gpu_model, labels=(GANG_NETWORK,) if gpu_model == "L4" else ())
        pod = Machine(name, facts, is_ephemeral=True, join_token=POD_JOIN_TOKEN)
        pod.stops_before_joining = self._rng.random() < 0.1
        self._world.add_machines(pod)
        self._world.record_event("pod", name)
        minutes = self._rng.uniform(2, 60)
        if minutes < MAX_PILOT_MINUTES:
            pod.ends_at_ms = self._world.now_ms + int(minutes * MINUTE_MS)
            self._world.record_event("time limit", name)
        self._world.schedule(minutes, partial(self._end_pod, pod))

    def _end_pod(self, pod: Machine) -> None:
        if self._rng.random() < 0.5 or pod.ends_at_ms is not None:
            self._world.record_event("handover", pod.name)
            self._agents.hand_over(pod)
        else:
            self._world.record_event("pod lost", pod.name)
        del self._world.machines[pod.name]

    def _choose_follower(self) -> Machine | None:
        """Choose a running permanent node. The voter stands for a quorum, which the other simulation puts at risk."""
        machines = self._world.machines.values()
        followers = [machine for machine in machines if machine.is_permanent and machine.role != "voter"]
        running = [machine for machine in followers if machine.is_on]
        return self._rng.choice(running) if running else None

    def _switch_off_machine(self) -> None:
        if machine := self._choose_follower():
            self._start_outage(machine)

    def _shut_down_machine(self) -> None:
        if machine := self._choose_follower():
            self._world.record_event("shutdown", machine.name)
            self._agents.shut_down_machine(machine)
            self._start_outage(machine)

    def _start_outage(self, machine: Machine) -> None:
        minutes = self._rng.choice(OUTAGE_MINUTES)
        self._world.record_event("outage", f"{machine.name} for {minutes} min")
        machine.power_off()
        self._world.schedule(minutes, partial(_end_outage, machine))

    def _interrupt_upload(self) -> None:
        """Switch off the sender or the receiver of a job's output, which the other faults would rarely hit."""
        jobs = self._world.state.jobs
        names = (name for machine in self._world.machines.values() for name in machine.uploads)
        uploading_jobs = (job for job in map(jobs.get, names) if job and job.actual == "running")
        ends = {end for job in uploading_jobs if job.output_upload for end in (job.peer, job.output_upload.target)}
        machine = self._choose_follower()
        if machine and machine.name in ends:
            self._world.record_event("interrupted upload", machine.name)
            self._start_outage(machine)

    def _kill_node_with_jobs(self) -> None:
        machine = self._choose_follower()
        if machine and machine.processes:
            hungry_job = self._rng.choice(["", *machine.processes])
            self._world.record_event("group kill", f"{machine.name} by {hungry_job or 'an operator'}")
            kill_node_with_jobs(machine, hungry_job)
            self._world.schedule(self._rng.choice(RESTART_MINUTES), partial(restart_killed_node, machine))

    def _lose_disk(self) -> None:
        """Replace the disk that holds a node's artifact store."""
        if machine := self._choose_follower():
            self._world.record_event("lost disk", machine.name)
            machine.power_off()
            machine.disk = Disk()
            self._world.schedule(self._rng.choice(OUTAGE_MINUTES), partial(_end_outage, machine))

    def _reclaim_rented_machine(self) -> None:
        if rented := [name for name, machine in self._world.machines.items() if machine.is_rented]:
            name = self._rng.choice(rented)
            self._world.record_event("reclaim", name)
            del self._world.machines[name]

    def _cut_off_rented_machine(self) -> None:
        if rented := [
            machine for machine in self._world.machines.values() if machine.is_rented and machine.is_reachable
        ]:
            machine, minutes = self._rng.choice(rented), self._rng.choice(OUTAGE_MINUTES)
            self._world.record_event("rented outage", f"{machine.name} for {minutes} min")
            machine.is_cut_off = True
            self._world.schedule(minutes, partial(_reconnect, machine))

    def _disconnect_busy_machine(self) -> None:
        """Cut off or freeze a machine whose job may be replaced, so that the job returns to its replacement."""
        world = self._world
        followers = (machine for machine in world.machines.values() if machine.role != "voter" and machine.is_reachable)
        jobs = (world.state.jobs.get(name) for machine in followers for name in machine.processes)
        if nodes := [job.peer for job in jobs if job and job.work_type != "selfplay"]:
            machine, minutes = world.machines[self._rng.choice(nodes)], self._rng.choice(DISCONNECTION_MINUTES)
            machine.is_cut_off, machine.is_frozen = True, self._rng.random() < 0.3
            world.record_event("freeze" if machine.is_frozen else "disconnection", f"{machine.name} for {minutes} min")
            world.schedule(minutes, partial(_reconnect, machine))

    def _slow_down_program(self) -> None:
        """Delay a program that the pipeline may wait for. Its machine keeps sending heartbeats."""
        jobs = self._world.state.jobs
        processes = {name: run for machine in self._world.machines.values() for name, run in machine.processes.items()}
        if names := [name for name in processes if name in jobs and jobs[name].work_type in ("training", "evaluation")]:
            name = self._rng.choice(names)
            delay_ms = min(self._rng.choice((3, 6)) * processes[name].total_ms, MAX_DELAY_MS)
            processes[name].delay(delay_ms)
            self._world.record_event("slow program", f"{name} by {delay_ms // MINUTE_MS} min")

    def _slow_down_link(self) -> None:
        """Limit the link of a GPU node. Ephemeral nodes are exempt, because their handovers take no time."""
        machines = self._world.machines.values()
        machine = self._rng.choice([machine for machine in machines if machine.facts.gpus and not machine.is_ephemeral])
        machine.link_bytes_per_s, minutes = self._rng.choice(LINK_BYTES_PER_S), self._rng.uniform(15, 90)
        self._world.record_event("slow link", f"{machine.name} at {machine.link_bytes_per_s} B/s for {minutes:.0f} min")
        self._world.schedule(minutes, partial(_repair_link, machine))

    def _fill_disk(self) -> None:
        machine = self._rng.choice([machine for machine in self._world.machines.values() if machine.is_permanent])
        room_bytes, minutes = self._rng.choice(ROOM_BYTES), self._rng.uniform(15, 90)
        self._world.record_event("full disk", f"{machine.name} with {room_bytes // MIB} MiB left for {minutes:.0f} min")
        self._disks.fill(machine, room_bytes)
        self._world.schedule(minutes, partial(_free_disk, machine))

    def _crowd_store(self) -> None:
        """Let a storage node lack the room of a few files. It still accepts every required copy."""
        machine = self._rng.choice(self._disks.list_stores())
        if machine.disk.capacity_bytes is None:
            missing_bytes = self._rng.choice(MISSING_BYTES)
            self._world.record_event("crowded store", f"{machine.name} lacks {missing_bytes} bytes")
            self._disks.fill(machine, MARGIN_BYTES - missing_bytes)
            self._world.schedule(5, partial(_free_disk, machine))

    def _break_gpus(self) -> None:
        machine = self._rng.choice([machine for machine in self._world.machines.values() if machine.facts.gpus])
        machine.has_broken_gpus, minutes = True, self._rng.choice((1, 10, 40))
        self._world.record_event("broken GPUs", f"{machine.name} for {minutes} min")
        self._world.schedule(minutes, partial(_repair_gpus, machine))

    def _start_notebook(self) -> None:
        """Let the owner of a machine use its GPUs for a while."""
        if machine := self._choose_follower():
            self._world.record_event("notebook", machine.name)
            _set_notebook_memory(machine, self._rng.choice((1, 14)) * GIB)
            self._world.schedule(self._rng.uniform(5, 30), partial(_set_notebook_memory, machine, 0))

    def _tear_checkpoint(self) -> None:
        jobs = self._world.state.jobs
        for machine in self._world.machines.values():
            for job in filter(None, map(jobs.get, machine.processes)):
                is_training = job.work_type == "training" and job.actual == "running" and not job.rank
                # A program that has restored a torn checkpoint fails while it loads, so it never saves.
                if is_training and machine.is_reachable and not self._agents.checkpoints.is_torn(job):
                    self._world.record_event("torn checkpoint", job.job)
                    self._agents.kill_program_while_it_saves(machine, job, after_snapshot=self._rng.random() < 0.5)
                    return

    def _fail_leader(self) -> None:
        self._world.record_event("failover")
        self._world.cluster.proposals_until_failover = self._rng.randint(1, 6)


def _set_notebook_memory(machine: Machine, size_bytes: int) -> None:
    machine.gpu_environment = replace(machine.gpu_environment, notebook_bytes=size_bytes)


def _reconnect(machine: Machine) -> None:
    machine.is_cut_off = machine.is_frozen = False


def _repair_link(machine: Machine) -> None:
    machine.link_bytes_per_s = 0


def _repair_gpus(machine: Machine) -> None:
    machine.has_broken_gpus = False


def _free_disk(machine: Machine) -> None:
    machine.disk.capacity_bytes = None


def _end_outage(machine: Machine) -> None:
    if not machine.is_on:
        machine.power_on()

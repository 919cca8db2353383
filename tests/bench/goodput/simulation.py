"""Runs the real state machine and controllers with simulated agents, on machines that are lost and replaced.

The whole-system simulation advances in steps of 30 seconds, which are too coarse for a recovery within a minute.
"""

from __future__ import annotations

import math
import random
from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from executors.agent.artifacts.prefetch import list_games_to_prefetch, predict_training_node
from ringrift_cluster.controllers.manager import POLICIES
from ringrift_cluster.scheduler.critical_path import is_urgent_work_about_to_be_queued
from statemachine.artifacts.last_copies import list_permanent_nodes_to_upload_to
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, RenewJobs, ReportJob, StartOutputUpload
from statemachine.commands.peers import JoinEphemeralPeer, JoinPeer, RecordHeartbeats
from statemachine.errors import Done
from statemachine.jobs.results import AUDITED
from statemachine.models.training_line import find_head
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.peers import PeerStatus
from statemachine.types import Beat, Gpu, JobProgress, Output, PeerFacts
from statemachine.work.checkpoints import list_digests_to_restore
from tests.bench.goodput.machines import Machine, transfer_file
from tests.bench.goodput.workloads import Workload
from tests.simulation.scheduling.simulation import GIB, TICK_S
from tests.simulation.scheduling.throughput import H100, ThroughputSimulation
from tests.support.state_machine import change_setting, digest_of

KEY = "game"
STEP_S = 4
REPLACEMENT_DELAY_S = 300
VOTER_COUNT, VOTER_MBIT_PER_S = 3, 1_000
PREFETCH_INTERVAL_S = 20
#: The built-in trainer only measures the files that do not fit into its memory, at this part of the cost of loading.
OMITTED_GAME_COST = 0.04
#: A run ends with the first model after its planned end, or after this further time.
MAX_OVERTIME_S = 7_200
#: To save CPU time, the first controllers run when a job has ended or a node's status has changed, and the second when
#: a job other than self-play has ended. Both also run periodically, and the other controllers run less often.
QUEUE_CONTROLLERS = ("replacement", "training", "population", "yielding", "placement")
MATCH_CONTROLLERS = ("validation", "promotion", "watch", "rating")
CONTROLLER_INTERVAL_S, OTHER_CONTROLLERS_INTERVAL_S = 180, 900


@dataclass(frozen=True)
class Rental:
    machine_count: int
    #: The mean of the exponentially distributed lifetimes.
    lifetime_s: float
    mbit_per_s: float


class Training(NamedTuple):
    """The work behind one model."""

    parent: str
    games_by_file: dict[str, int]
    steps: int


class Outcome(NamedTuple):
    """The training in the head's line, and the time that it took."""

    games: int
    steps: int
    machine_s: int
    elapsed_s: int


class GoodputSimulation(ThroughputSimulation):
    """Each job is a generator that yields once per step."""

    def __init__(self, workload: Workload, rental: Rental, seed: int) -> None:
        super().__init__(workload.costs, seed=seed, step_s=STEP_S, templates=workload.templates)
        self.max_training_games = workload.max_training_games
        self._workload = workload
        self._rental = rental
        # With a generator of their own, the losses do not depend on the decisions of the controllers.
        self._lifetimes = random.Random(f"lifetimes-{seed}")
        self._voters = {name: self._start_voter(name) for name in (f"voter-{n}" for n in range(VOTER_COUNT))}
        self._machines: dict[str, Machine] = {}
        self._arrivals_s = [0] * rental.machine_count
        self._rented_count = 0
        self._machine_s = 0
        self._next_heartbeat_s = 0
        self._runs: dict[str, Iterator[bool]] = {}
        self._ended_work_types: set[str] = set()
        self._node_statuses: list[tuple[PeerStatus, int]] = []
        self._is_placement_held = False
        self._trainings: dict[str, Training] = {}
        #: The share of its item's work that each checkpoint contains.
        self._checkpoint_shares = {"": 0.0}
        self.set_config(KEY, workload.config)

    def set_checkpoint_interval(self, seconds: int) -> None:
        self._report(change_setting("timing", replace(self.state.timing, checkpoint_ms=seconds * 1_000)))

    def measure_training(self, seconds: float) -> Outcome:
        """Run until the first model after `seconds`, so that a generation in progress does not count as lost."""
        self.run(seconds)
        last_head = find_head(self.state, KEY)
        while (head := find_head(self.state, KEY)) == last_head and self.elapsed_s < seconds + MAX_OVERTIME_S:
            self.step()
        games_by_file: dict[str, int] = {}
        steps = 0
        model = head.model if head else ""
        while training := self._trainings.get(model):
            games_by_file |= training.games_by_file
            steps += training.steps
            model = training.parent
        return Outcome(sum(games_by_file.values()), steps, self._machine_s, self.elapsed_s)

    def step(self) -> None:
        self._replace_lost_machines()
        self._send_due_heartbeats()
        self._advance_jobs(list(self._runs))
        self._run_controllers()
        new_runs = {job.job: self._run_job(job) for job in self.list_live_jobs() if job.job not in self._runs}
        self._runs |= new_runs
        self._advance_jobs(new_runs)
        self._prefetch_games()
        for _ in range(STEP_S // TICK_S):
            self.apply(step_ms=TICK_S * 1_000)
        self.elapsed_s += STEP_S
        self._machine_s += STEP_S * len(self._machines)
        for machine in (self._voters | self._machines).values():
            machine.sent_bytes = machine.received_bytes = 0

    def _run_controllers(self) -> None:
        if self.elapsed_s % OTHER_CONTROLLERS_INTERVAL_S == 0:
            self._run_named_controllers(name for name in POLICIES if name not in QUEUE_CONTROLLERS)
        # The number of jobs on a lost machine falls when a lease expires.
        statuses = [
            (node.status, 0 if name in self._machines else len(self.state.index.live_jobs.get(name, ())))
            for name, node in self.state.peers.items()
        ]
        have_nodes_changed = statuses != self._node_statuses
        self._node_statuses = statuses
        is_due = self.elapsed_s % CONTROLLER_INTERVAL_S == 0
        if is_due or "training" in self._ended_work_types:
            self._run_named_controllers(["sizing"])
        if is_due or self._ended_work_types - {"selfplay"}:
            while self._run_named_controllers(MATCH_CONTROLLERS):
                pass
        if is_due or have_nodes_changed or self._ended_work_types or self._is_placement_held:
            self._run_named_controllers(QUEUE_CONTROLLERS)
            self._is_placement_held = is_urgent_work_about_to_be_queued(self.state)
        self._ended_work_types.clear()

    def _run_named_controllers(self, names: Iterable[str]) -> int:
        self.policies = [POLICIES[name][0] for name in names]
        return self.run_policies(step_ms=0)

    def _report(self, *commands: Command) -> None:
        results = self.apply(*commands, step_ms=0) if commands else []
        assert all(isinstance(result, Done) for result in results), (commands, results)

    # --- Machines -----------------------------------------------------------------------------------

    def _start_voter(self, name: str) -> Machine:
        facts = PeerFacts(cpu_slots=0, feature_level=self.state.cluster.feature_level)
        self._report(JoinPeer(name, 1, name, "voter", f"http://{name}", facts))
        return Machine(name, _count_step_bytes(VOTER_MBIT_PER_S))

    def _rent_machine(self) -> None:
        self._rented_count += 1
        name, level = f"rented-{self._rented_count}", self.state.cluster.feature_level
        gpus = (Gpu(f"GPU-{name}", H100, 80 * GIB),)
        facts = PeerFacts(cpu_slots=32, ram_bytes=200 * GIB, gpus=gpus, feature_level=level)
        self._report(JoinEphemeralPeer(name, 1, name, "follower", f"http://{name}", facts))
        lost_at_s = self.elapsed_s + self._rental.lifetime_s * self._lifetimes.expovariate(1)
        self._machines[name] = Machine(name, _count_step_bytes(self._rental.mbit_per_s), lost_at_s)

    def _replace_lost_machines(self) -> None:
        for machine in list(self._machines.values()):
            if machine.lost_at_s <= self.elapsed_s:
                del self._machines[machine.name]
                self._arrivals_s.append(self.elapsed_s + REPLACEMENT_DELAY_S)
        while self._arrivals_s and self._arrivals_s[0] <= self.elapsed_s:
            del self._arrivals_s[0]
            self._rent_machine()
        self.names = list(self._machines)

    def _send_due_heartbeats(self) -> None:
        if self.elapsed_s >= self._next_heartbeat_s:
            self._next_heartbeat_s += self.state.timing.heartbeat_ms // 1_000
            self._report(RecordHeartbeats(tuple(Beat(name, 1) for name in self._voters | self._machines)))

    # --- Files --------------------------------------------------------------------------------------

    def _find_voter_with_file(self, digest: str) -> Machine | None:
        return next((voter for voter in self._voters.values() if digest in voter.files), None)

    def _choose_upload_target(self, digest: str) -> Machine:
        return self._voters[list_permanent_nodes_to_upload_to(self.state, digest)[0].peer]

    def _download_files(self, machine: Machine, digests: list[str]) -> bool:
        """Remove from `digests` the files that arrive in this step. Return whether all files have arrived."""
        reports = []
        while digests:
            file, source = self.state.artifacts.get(digests[-1]), self._find_voter_with_file(digests[-1])
            if file is not None and file.digest not in machine.files:
                if source is None or not transfer_file(file.digest, file.size_bytes, source, machine):
                    break
                reports.append(AddHolder(file.digest, machine.name))
            digests.pop()
        self._report(*reports)
        return not digests

    def _prefetch_games(self) -> None:
        if self.elapsed_s % PREFETCH_INTERVAL_S == 0:
            name = predict_training_node(self.state, KEY, self.state.configs()[KEY])
            if trainer := self._machines.get(name or ""):
                digests, trainer.prefetch_seqs = list_games_to_prefetch(self.state, trainer.name, trainer.prefetch_seqs)
                trainer.prefetch_digests += reversed(digests)
        for machine in self._machines.values():
            if machine.prefetch_digests:
                self._download_files(machine, machine.prefetch_digests)

    # --- Jobs ---------------------------------------------------------------------------------------

    def _advance_jobs(self, names: Iterable[str]) -> None:
        jobs = self.state.jobs
        for name in names:
            job = jobs[name]
            if job.peer not in self._machines or job.finished_at_ms or not next(self._runs[name], False):
                del self._runs[name]
                self._ended_work_types.add(job.work_type)

    def _must_stop(self, job: Job) -> bool:
        return self.state.jobs[job.job].desired is Desired.STOP

    def _run_job(self, job: Job) -> Iterator[bool]:
        machine, item = self._machines[job.peer], self.state.work[job.work]
        checkpoint = next(filter(self._find_voter_with_file, list_digests_to_restore(self.state, item)), "")
        missing_digests = [digest for digest in (*item.reads, checkpoint) if digest and digest not in machine.files]
        renewal = RenewJobs((JobProgress(job.job, job.fence),))
        while not self._download_files(machine, missing_digests):
            if self.state.now_ms - job.granted_at_ms > job.lease_ms * 3 // 4:
                self._report(ReportJob(job.job, job.fence, "starting"), renewal)
            yield True
            if self._must_stop(job):
                self._report(ReleaseJob(job.job, job.fence, "the job was stopped before it started"))
                return
        if checkpoint:
            self._report(ReportResume(job.job, job.fence, checkpoint, CheckpointContents(checkpoint, checkpoint)))
        self._report(renewal, ReportJob(job.job, job.fence, "running"))
        share = yield from self._run_program(job, self._checkpoint_shares[checkpoint])
        if result := self._build_result(job, share):
            yield from self._upload_and_report_result(job, result)
        else:
            self._report(FailJob(job.job, job.fence, "stopped", "the job kept nothing"))

    def _draw_durations_s(self, job: Job) -> tuple[float, float]:
        """Return the time to load the window, which a resumed job spends again, and the time of the other work."""
        work_s = self._compute_work_s(replace(job, work_type="evaluation") if job.work_type == "audit" else job)
        noise = self._noise.uniform(0.9, 1.1)
        # For a trainer without a step schedule, reading the games is the training.
        games = sum(self._count_games_by_file(job).values()) if self.costs.step_s else 0
        loaded_games = min(games, self.max_training_games)
        load_s = (loaded_games + OMITTED_GAME_COST * (games - loaded_games)) * self.costs.read_game_s
        return noise * load_s, noise * (work_s - games * self.costs.read_game_s)

    def _run_program(self, job: Job, restored_share: float) -> Generator[bool, None, float]:
        """Return the share of the work that is done when the program ends or is stopped."""
        load_s, work_s = self._draw_durations_s(job)
        working_from_s = self.elapsed_s + self.costs.start_s + load_s
        end_s = working_from_s + (1 - restored_share) * work_s
        snapshot_at_s = self.elapsed_s if job.work_type == "training" else math.inf
        snapshot_interval_s = self.state.timing.checkpoint_ms / 1_000 or math.inf
        upload: Iterator[bool] = iter(())
        while self.elapsed_s < end_s and not self._must_stop(job):
            if not next(upload, False) and self.elapsed_s - snapshot_at_s >= snapshot_interval_s:
                snapshot_at_s = self.elapsed_s
                worked_s = self.elapsed_s - working_from_s
                saved_s = worked_s - worked_s % self._workload.save_interval_s
                if saved_s > 0:
                    upload = self._upload_checkpoint(job, restored_share + saved_s / work_s)
            yield True
        return 1 - max(end_s - self.elapsed_s, 0) / work_s

    def _upload_checkpoint(self, job: Job, share: float) -> Iterator[bool]:
        digest, size_bytes = digest_of(f"{job.job} {share}"), self._workload.checkpoint_bytes
        self._checkpoint_shares[digest] = share
        self._report(SaveCheckpoint2(job.job, job.fence, digest, size_bytes, CheckpointContents(digest, digest), False))
        target = self._choose_upload_target(digest)
        while not transfer_file(digest, size_bytes, self._machines[job.peer], target):
            yield True
        self._report(AddHolder(digest, target.name))

    def _build_result(self, job: Job, share: float) -> CompleteJob | None:
        """Return the report of a program that has done `share` of its work, or None if the program kept nothing."""
        if share < 1 and not (job.work_type == "selfplay" and self._workload.keeps_partial_games):
            return None
        if job.work_type == "audit":
            audited_match = self.state.matches[self.state.work[job.work].spec.params[AUDITED]]
            return replace(self._match(job), match=audited_match.result)
        result = self.result(job)
        if job.work_type == "selfplay":
            counts = {name: int(count * share) for name, count in result.counts.items()}
            file = replace(result.outputs[0], size_bytes=counts["games"] * self._workload.game_bytes, counts=counts)
            return replace(result, counts=counts, outputs=(file,), stopped=share < 1) if counts["games"] > 0 else None
        outputs = [replace(model, size_bytes=self._workload.model_bytes) for model in result.outputs]
        if job.work_type == "training":
            self._trainings[outputs[0].digest] = self._describe_training(job)
            if self.state.keeps_training_state(KEY):
                outputs.append(Output("state", digest_of(job.job), self._workload.checkpoint_bytes, TRAINING_STATE))
        return replace(result, outputs=tuple(outputs))

    def _describe_training(self, job: Job) -> Training:
        spec = self.state.work[job.work].spec
        games_by_file = {}
        read_games = 0
        for digest, games in reversed(self._count_games_by_file(job).items()):
            if read_games < self.max_training_games:
                games_by_file[digest] = games
                read_games += games
        parent = next(file.digest for file in spec.inputs if file.name == "init")
        # The steps of a trainer without a step schedule are proportional to its games.
        return Training(parent, games_by_file, int(spec.params.get("steps", read_games)))

    def _upload_and_report_result(self, job: Job, result: CompleteJob) -> Iterator[bool]:
        machine = self._machines[job.peer]
        copies = []
        for output in result.outputs:
            machine.files.add(output.digest)
            target = self._choose_upload_target(output.digest)
            if output.kind != "games":
                self._report(StartOutputUpload(job.job, job.fence, output.digest, output.size_bytes, target.name))
            while not transfer_file(output.digest, output.size_bytes, machine, target):
                yield True
            copies.append(AddHolder(output.digest, target.name))
        self._report(result)
        self._report(*(copy for copy in copies if copy.digest in self.state.artifacts))


def _count_step_bytes(mbit_per_s: float) -> int:
    return int(mbit_per_s * 1_000_000 / 8 * STEP_S)

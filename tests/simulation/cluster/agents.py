"""The agent of each node: it joins the cluster, sends heartbeats, and runs the jobs that are committed for it."""

from __future__ import annotations

from collections.abc import Callable
from zlib import crc32

from msgspec import UNSET
from msgspec.structs import replace

from executors.agent.node_programs import RETRY_BACKOFF
from executors.machine.gpu.health import find_gpus_causing_failures
from executors.results.killed_shims import classify_killed_shim
from executors.results.outcome import Success
from executors.storage.upload import UploadFailed
from statemachine.artifacts import last_copies
from statemachine.artifacts.durability import storage_nodes
from statemachine.cluster.tokens import find_valid_node_token, node_token_name
from statemachine.commands.gangs import ReportMemberReady
from statemachine.commands.jobs import CompleteJob, FailJob, LossFile, ReleaseJob, RenewJobs, ReportJob
from statemachine.commands.peers import JoinEphemeralPeer, JoinPeer, LeavePeer, RecordHeartbeats
from statemachine.commands.tokens import RedeemToken, SetNodeKey
from statemachine.errors import Done
from statemachine.feature_levels import NODE_KEYS, NODE_TIME_LIMITS, RESULTS_AFTER_REBOOT
from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.work import Work
from statemachine.types import Beat, JobProgress
from statemachine.work.shared_memory import SHARED_MEMORY
from tests.simulation.cluster.checkpoints import LOAD_ERROR, Checkpoints
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.inputs import FETCH_FAILURE, Fetch, Inputs
from tests.simulation.cluster.machines import Defect, Machine, Process
from tests.simulation.cluster.outputs import SimulatedUploader
from tests.simulation.cluster.programs import MEMORY_ERROR, START_ERROR, Programs, is_from_user
from tests.simulation.cluster.stops import DECLARED, FINISHED, Ending, judge_ending
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.sweep_lines import LINE_ERROR, WINDOW_MS, LineRun, SweepLines
from tests.simulation.cluster.units import STEP_MS
from tests.simulation.cluster.world import World
from tests.support.state_machine import digest_of

CHECKPOINT_MINUTES = 5
LOSS_FILE_BYTES = 1_000
#: While programs fail, one in this many items needs more shared memory than a given node has.
SHARED_MEMORY_ODDS = 50


class Agents:
    def __init__(self, world: World, storage: Storage, programs: Programs) -> None:
        self._world = world
        self._cluster = world.cluster
        self._storage = storage
        self._programs = programs
        self.inputs = Inputs(world, storage.network)
        self.checkpoints = Checkpoints(world, storage, self.inputs)
        self.lines = SweepLines(world, storage)
        #: The chance that a running program fails in one step.
        self.failure_chance = 0.0
        #: The config and work type of each stage whose program fails on every node.
        self.broken_stages: set[tuple[str, str]] = set()
        #: The ways in which the stopped programs end.
        self.endings: tuple[Ending, ...] = (DECLARED,)
        #: Called with each stopped job that has left an output, its ending, and its report if its work counts.
        self.stop_observers: list[Callable[[Job, Ending, CompleteJob | None], None]] = []
        #: Called with each job whose program starts.
        self.start_observers: list[Callable[[Job], None]] = []
        #: Called with the machine and the result of each program that has ended, before its outputs are uploaded.
        self.finish_observers: list[Callable[[Machine, CompleteJob], None]] = []
        #: Called with the ID, fence and time without contact of each job that its node stops during an outage.
        self.offline_stop_observers: list[Callable[[str, int, int], None]] = []
        #: Called with the ID and fence of each finished program whose result a node discards.
        self.discard_observers: list[Callable[[str, int], None]] = []
        #: Called after a join with the earlier row of each job whose result is on the node's disk.
        self.recovery_observers: list[Callable[[Job], None]] = []
        #: Called with each reported job that was killed with its node, its item before, and whether it was the cause.
        self.kill_observers: list[Callable[[Job, Work, bool], None]] = []

    def step(self) -> None:
        for machine in self._world.machines.values():
            if machine.is_cut_off:
                self.run_programs_offline(machine)
        self.lines.step()
        machines = [machine for machine in list(self._world.machines.values()) if machine.is_reachable]
        connected = [machine for machine in machines if self._connect(machine)]
        if connected:
            self._cluster.apply(RecordHeartbeats(tuple(map(self._build_heartbeat, connected))))
        for machine in connected:
            machine.heard_at_ms = self._world.now_ms
            self._reconcile_jobs(machine)
            self._drain_suspect_gpus(machine)
        self._storage.run_services(connected)

    def run_programs_offline(self, machine: Machine) -> None:
        """Run one step on a node that cannot reach a leader. The node collects the results when it returns."""
        silent_ms = self._world.now_ms - machine.heard_at_ms
        for name, process in list(machine.processes.items()):
            if silent_ms >= process.lease_ms and process.remaining_ms:
                del machine.processes[name]
                for observe in self.offline_stop_observers:
                    observe(name, process.fence, silent_ms)
            elif not machine.is_frozen:
                process.remaining_ms = max(process.remaining_ms - STEP_MS, 0)

    def hand_over(self, machine: Machine) -> None:
        """Stop a node's jobs, upload its last copies and leave, as an ephemeral node does on SIGTERM."""
        if self._stop_all_jobs(machine):
            self._upload_files(machine, last_copies.last_copies_on_node(self._world.state, machine.name))
            self._cluster.apply(LeavePeer(machine.name, machine.incarnation, "handover"))

    def shut_down_machine(self, machine: Machine) -> None:
        """Stop a permanent node's jobs and upload their files. The node stays a member."""
        work_ids = [job.work for job in self._list_live_jobs(machine)]
        if not self._stop_all_jobs(machine):
            return
        state, name = self._world.state, machine.name
        if name in storage_nodes(state):
            self._upload_files(machine, last_copies.list_files_stranded_on_storage_node(state, name, work_ids))
        else:
            self._upload_files(machine, last_copies.last_copies_on_node(state, name))

    def _stop_all_jobs(self, machine: Machine) -> bool:
        """Stop and report the jobs of a node. Return False if the node cannot reach the cluster."""
        is_member = machine.name in self._world.state.peers and self._has_valid_token(machine)
        if not is_member or not machine.is_reachable:
            return False
        for job in self._list_live_jobs(machine):
            if job.job in machine.disk.results:
                self._upload_and_report_result(machine, job)
            else:
                self._stop_job(machine, job)
        return True

    def _upload_files(self, machine: Machine, artifacts: list[Artifact]) -> None:
        for artifact in artifacts:
            if artifact.digest in machine.disk.files:
                self._storage.upload_to_durable_node(machine, artifact.digest)

    # --- Membership ---------------------------------------------------------------------------------

    def _connect(self, machine: Machine) -> bool:
        """Obtain a token and register the node if necessary. Return whether the node is a member of the cluster."""
        if machine.facts.feature_level < self._world.state.cluster.feature_level:
            machine.power_off()  # The node exits at the first log entry that its release cannot apply.
            return False
        if not self._has_valid_token(machine) and not self._redeem_join_token(machine):
            machine.processes.clear()
            machine.uploads.clear()
            return False
        if machine.stops_before_joining:
            machine.power_off()
            return False
        self._register_key(machine)
        peer = self._world.state.peers.get(machine.name)
        if peer is not None and not peer.left and peer.incarnation == machine.incarnation:
            return True
        return self._join_cluster(machine)

    def _join_cluster(self, machine: Machine) -> bool:
        state, disk = self._world.state, machine.disk
        processes = disk.ended_processes if state.cluster.supports(RESULTS_AFTER_REBOOT) else {}
        fences = {name: run.fence for name, run in (processes | disk.results).items()}
        ended_jobs = [job for job in map(state.jobs.get, fences) if job and job.fence == fences[job.job]]
        join = JoinEphemeralPeer if machine.is_ephemeral else JoinPeer
        address = f"http://{machine.name}"
        command = join(machine.name, machine.incarnation, machine.boot_id, machine.role, address, machine.facts)
        if state.cluster.supports(RESULTS_AFTER_REBOOT):
            command = replace(command, ended_fences=tuple(fences.values()))
        if not self._cluster.accepts(command):
            return False
        machine.processes |= processes
        disk.ended_processes = {}
        for job in ended_jobs:
            for observe in self.recovery_observers:
                observe(job)
        return True

    def _has_valid_token(self, machine: Machine) -> bool:
        if not machine.join_token:
            return True  # The node has the root token.
        token = self._world.state.tokens.get(node_token_name(machine.name))
        return token is not None and not token.ended and token.sha256 == machine.token_digest

    def _register_key(self, machine: Machine) -> None:
        token = find_valid_node_token(self._world.state, machine.name)
        if token is None or not self._world.state.cluster.supports(NODE_KEYS):
            return
        public_key = digest_of(f"key {machine.token_digest}")
        assert token.public_key in (UNSET, public_key), f"{machine.name} has the key of an earlier token"
        if not token.public_key:
            self._cluster.accepts(SetNodeKey(machine.name, public_key))

    def _redeem_join_token(self, machine: Machine) -> bool:
        digest = digest_of(f"token {self._world.next_serial()}")
        if not self._cluster.accepts(RedeemToken(machine.join_token, machine.name, digest)):
            return False
        machine.token_digest = digest
        return True

    def _build_heartbeat(self, machine: Machine) -> Beat:
        failed_builds = machine.failed_builds.items()
        lacking = {version: "the build failed" for version, (_, at_ms) in failed_builds if self._world.now_ms < at_ms}
        peer = self._world.state.peers[machine.name]
        facts, gpu_sharing = machine.gpu_environment.build_reports(machine.facts)
        facts = self._storage.disks.add_space_to_facts(machine, facts)
        return Beat(
            machine.name,
            machine.incarnation,
            facts=facts if facts != peer.facts else None,
            programs=lacking if lacking != (peer.programs or {}) else None,
            gpu_sharing=gpu_sharing if gpu_sharing != peer.gpu_sharing else None,
            remaining_ms=self._compute_remaining_ms(machine),
        )

    def _compute_remaining_ms(self, machine: Machine) -> int | None:
        if machine.ends_at_ms is None or not self._world.state.cluster.supports(NODE_TIME_LIMITS):
            return None
        return max(machine.ends_at_ms - self._world.now_ms, 0)

    def _drain_suspect_gpus(self, machine: Machine) -> None:
        state, suspects = self._world.state, machine.gpu_suspects
        failures = suspects.list_repeated_failures_by_gpu()
        suspects.mark_gpus_suspect(find_gpus_causing_failures(state, machine.name, failures))
        for drain in suspects.build_drains(machine.name, state.timing.gpu_suspect_ms):
            self._world.record_event("automatic drain", drain.gpu)
            self._cluster.apply(drain)
            suspects.clear_suspicion(drain.gpu)

    def _record_gpu_outcome(self, machine: Machine, job: Job, *, succeeded: bool) -> None:
        template = self._world.state.work[job.work].spec.template
        machine.gpu_suspects.record_job_outcome(job, template, succeeded=succeeded, has_cuda_error=not succeeded)

    # --- Jobs ---------------------------------------------------------------------------------------

    def _list_live_jobs(self, machine: Machine) -> list[Job]:
        state = self._world.state
        return [state.jobs[name] for name in state.index.live_jobs_of(machine.name)]

    def _reconcile_jobs(self, machine: Machine) -> None:
        fences = {job.job: job.fence for job in self._list_live_jobs(machine)}
        for name, process in machine.processes.items():
            if name not in fences and not process.remaining_ms:
                for observe in self.discard_observers:
                    observe(name, process.fence)
        machine.processes = {name: run for name, run in machine.processes.items() if fences.get(name) == run.fence}
        machine.preparations = {name: files for name, files in machine.preparations.items() if name in fences}
        machine.uploads = {name: upload for name, upload in machine.uploads.items() if name in fences}
        machine.disk.results = {name: result for name, result in machine.disk.results.items() if name in fences}
        for name in fences:
            # The report about an earlier job can change this one, if both belong to a gang.
            job = self._world.state.jobs[name]
            if job.actual not in LIVE_JOB:
                continue
            if name in machine.disk.results:
                self._upload_and_report_result(machine, job)
            elif name in machine.kill_evidence and job.actual is Actual.RUNNING and name not in machine.processes:
                self._report_killed_job(machine, job)
            elif name in machine.processes and not machine.processes[name].remaining_ms:
                self._run_program(machine, job)  # The program has ended while its node was cut off.
            elif job.desired is Desired.STOP:
                self._stop_job(machine, job)
            elif job.actual is not Actual.RUNNING:
                self._prepare_job(machine, job)
            elif name in machine.processes:
                self._run_program(machine, job)
            else:
                self.fail_job(machine, job, "lost", "the process no longer exists")

    def _report_killed_job(self, machine: Machine, job: Job) -> None:
        evidence, item = machine.kill_evidence.pop(job.job), self._world.state.work[job.work]
        failure = classify_killed_shim(job.job, evidence)
        self.fail_job(machine, job, failure.error_class, failure.error, failure.exit_code)
        for observe in self.kill_observers:
            observe(job, item, job.job == machine.hungry_job)

    def _prepare_job(self, machine: Machine, job: Job) -> None:
        if job.actual is Actual.PENDING:
            self._cluster.apply(ReportJob(job.job, job.fence, "starting"))
        if machine.defect is Defect.HANGS:
            return
        if not self._fetch_inputs(machine, job) or not self._fetch_code(machine, job):
            self._extend_lease_during_download(machine, job)
            return
        checkpoint = job.gang.checkpoint if job.gang and job.gang.ready else self.checkpoints.fetch(machine, job)
        if checkpoint is None:
            self._extend_lease_during_download(machine, job)
            return
        if job.gang and not job.gang.may_start:
            if not job.gang.ready:
                self._cluster.apply(ReportMemberReady(job.job, job.fence, checkpoint, "127.0.0.1", 29400))
            return
        if self._acquire_full_lease(job):
            self._start_program(machine, job, checkpoint)

    def _extend_lease_during_download(self, machine: Machine, job: Job) -> None:
        """Ask for the full lease after three quarters of the start lease, if the node is receiving any file."""
        overdue_ms = self._world.state.now_ms - job.granted_at_ms - job.lease_ms * 3 // 4
        if 0 <= overdue_ms < STEP_MS and any(flow.target is machine for flow in self._storage.network.list_flows()):
            self._acquire_full_lease(job)

    def _acquire_full_lease(self, job: Job) -> bool:
        """Return whether a job's program may start. The cluster can revoke a job that has only its start lease."""
        if not job.full_lease_ms:
            return True
        (response,) = self._cluster.apply(RenewJobs((JobProgress(job.job, job.fence),)))
        return isinstance(response, Done) and response.value == {"over": [], "stop": []}

    def _start_program(self, machine: Machine, job: Job, checkpoint: str) -> None:
        lines = self.lines.list_lines(job)
        duration_ms = sum(line.run_ms for line in lines) or self._programs.draw_duration_ms(job)
        self.checkpoints.restore(job, checkpoint)
        if self._cluster.accepts(ReportJob(job.job, job.fence, "running")):
            del machine.preparations[job.job]
            remaining_ms = duration_ms // (2 if checkpoint else 1)
            machine.processes[job.job] = Process(
                job.fence,
                duration_ms,
                remaining_ms,
                job.timeout_ms if job.outlasts_lease else job.full_lease_ms or job.lease_ms,
                self._programs.runs_out_of_memory(job),
                machine.game_defect,
            )
            if lines:
                self.lines.start_lines(machine, job, lines)
            for observe in self.start_observers:
                observe(job)

    def _fetch_code(self, machine: Machine, job: Job) -> bool:
        """Return whether a job's code is ready. Release the job if the code cannot be fetched or built."""
        if not job.version:
            return True
        outcome = self.inputs.fetch(machine, job, [job.version])
        if outcome is Fetch.FAILED or (outcome is Fetch.DONE and machine.defect is Defect.CANNOT_BUILD):
            self._release_unbuilt_job(machine, job, job.version)
            return False
        return outcome is Fetch.DONE

    def _fetch_inputs(self, machine: Machine, job: Job) -> bool:
        """Return whether a job's inputs have arrived. Fail the job if an input cannot be fetched."""
        outcome = self.inputs.fetch(machine, job, self._world.state.work[job.work].reads)
        if outcome is Fetch.FAILED:
            self.fail_job(machine, job, "infrastructure", FETCH_FAILURE)
        return outcome is Fetch.DONE

    def _release_unbuilt_job(self, machine: Machine, job: Job, version: str) -> None:
        failures, retry_at_ms = machine.failed_builds.get(version, (0, 0))
        if retry_at_ms <= self._world.now_ms:
            delay_ms = int(1_000 * RETRY_BACKOFF.compute_delay_s(failures + 1))
            machine.failed_builds[version] = (failures + 1, self._world.now_ms + delay_ms)
        self._cluster.apply(RecordHeartbeats((self._build_heartbeat(machine),)))
        self._cluster.apply(ReleaseJob(job.job, job.fence, "cannot prepare the project"))

    def _run_program(self, machine: Machine, job: Job) -> None:
        process = machine.processes[job.job]
        process.remaining_ms -= STEP_MS
        machine.worked_at_ms = self._world.now_ms
        if run := self.lines.runs.get(job.fence):
            self._run_lines(machine, job, run)
        elif machine.has_broken_gpus and job.gpus:
            self._record_gpu_outcome(machine, job, succeeded=False)
            self.fail_job(machine, job, "cuda", "no CUDA GPUs are available")
        elif machine.defect is Defect.PLAYER_CANNOT_START and job.work_type == "evaluation":
            self.fail_job(machine, job, "user", f"player a cannot play: {START_ERROR}")
        elif self.failure_chance and crc32(f"{job.work} {machine.name}".encode()) % SHARED_MEMORY_ODDS == 0:
            self.fail_job(machine, job, SHARED_MEMORY, "the program ran out of shared memory")
        elif (job.config, job.work_type) in self.broken_stages:
            self.fail_job(machine, job, "user", "the program has a bug")
        elif self._programs.lacks_arguments(self._world.state.work[job.work]):
            self.fail_job(machine, job, "user", "an argument is missing")
        elif self.checkpoints.is_torn(job):
            self.fail_job(machine, job, "user", LOAD_ERROR)
        elif process.lacks_memory:
            self.fail_job(machine, job, "oom", MEMORY_ERROR)
        elif self._world.rng.random() < self.failure_chance:
            self.fail_job(machine, job, "user", "the program failed")
        elif process.remaining_ms <= 0:
            self._record_gpu_outcome(machine, job, succeeded=True)
            self._finish_program(machine, job, self._programs.build_result(job, self._world.state.work[job.work]))
        elif job.work_type == "training" and not job.rank and self._world.is_due_every(CHECKPOINT_MINUTES):
            self.checkpoints.save(job)
            self.checkpoints.pack(machine, job, final=False)

    def _run_lines(self, machine: Machine, job: Job, run: LineRun) -> None:
        self.lines.record_starts(run)
        if run.elapsed_ms >= WINDOW_MS or not run.is_running:
            self.lines.report_ended_lines(job)
        if run.is_running:
            self._world.event_counts["long line"] += run.is_reported
            return
        last_line = run.lines[-1]
        if last_line.exit_code:
            self.fail_job(machine, job, "user", LINE_ERROR, last_line.exit_code)
        else:
            outputs = (self.lines.pack_results([last_line.work], job),) if last_line.has_results else ()
            self._finish_program(machine, job, CompleteJob(job.job, job.fence, outputs=outputs))

    def kill_program_while_it_saves(self, machine: Machine, job: Job, *, after_snapshot: bool) -> None:
        """Leave a torn checkpoint, optionally after a snapshot that caught the same save half way."""
        if after_snapshot:
            self.checkpoints.save(job, is_torn=True)
            self.checkpoints.pack(machine, job, final=False)
        self.checkpoints.save(job, is_torn=True)
        self.fail_job(machine, job, "user", "the program was killed", exit_code=137)

    def _stop_job(self, machine: Machine, job: Job) -> None:
        if job.actual is not Actual.RUNNING:
            self._cluster.apply(ReleaseJob(job.job, job.fence, "the job was stopped before it started"))
            return
        process = machine.processes.get(job.job)
        share = 1 - process.remaining_ms / process.total_ms if process else 0.0
        work = self._world.state.work[job.work]
        result = self._judge_stopped_program(job, work, share) if self._programs.has_output(job, work, share) else None
        if result is None:
            self.fail_job(machine, job, "stopped", "the job was stopped")
        else:
            self._finish_program(machine, job, result)

    def _judge_stopped_program(self, job: Job, work: Work, share: float) -> CompleteJob | None:
        """Return the report of a program that was stopped after `share` of its work, or None if no work counts."""
        ending = FINISHED if share >= 1 else self.endings[crc32(job.job.encode()) % len(self.endings)]
        verdict, result = judge_ending(work, ending), None
        if isinstance(verdict, Success) and verdict.stopped:
            result = self._programs.build_partial_result(job, work, share)
        elif isinstance(verdict, Success):
            result = self._programs.build_result(job, work)
        self._world.event_counts[ending.name] += 1
        for observe in self.stop_observers:
            observe(job, ending, result)
        return result

    def _finish_program(self, machine: Machine, job: Job, result: CompleteJob) -> None:
        digests = [output.digest for output in result.outputs]
        self._world.file_sizes.update((output.digest, output.size_bytes) for output in result.outputs)
        self._storage.store(machine, digests)
        del machine.processes[job.job]
        machine.disk.results[job.job] = result
        for observe in self.finish_observers:
            observe(machine, result)
        self._upload_and_report_result(machine, job)

    def _upload_and_report_result(self, machine: Machine, job: Job) -> None:
        """Start or continue the uploads of a finished program, and end its job when they have ended."""
        result = machine.disk.results[job.job]
        if job.job not in machine.uploads:
            uploader = SimulatedUploader(self._world, self._storage, machine, job)
            machine.uploads[job.job] = uploader.upload_outputs(result.outputs)
        try:
            machine.uploads[job.job].send(None)
            return
        except StopIteration:
            self._report_result(machine, job, result)
        except UploadFailed as error:
            if machine.is_ephemeral:
                self.fail_job(machine, job, "infrastructure", f"cannot upload the job's outputs: {error}")
            else:
                self._report_result(machine, job, result)
        del machine.uploads[job.job]
        del machine.disk.results[job.job]

    def _report_result(self, machine: Machine, job: Job, result: CompleteJob) -> None:
        if self._cluster.accepts(replace(result, loss_file=self._store_loss_file(machine, job))):
            return
        if is_from_user(self._world.state.work[job.work]):
            self.fail_job(machine, job, "no_output", "the result does not suit the item")
        else:
            self._world.findings.report(Rule.CONSISTENCY, f"the result of the live job {job.job} was refused")

    def fail_job(self, machine: Machine, job: Job, error_class: str, error: str, exit_code: int = 0) -> None:
        self.lines.report_ended_lines(job)
        loss_file = None
        if machine.processes.pop(job.job, None):
            self.checkpoints.pack(machine, job, final=True)
            loss_file = self._store_loss_file(machine, job)
        results = self.lines.store_results_of_failed_job(job)
        self._cluster.apply(
            FailJob(job.job, job.fence, error_class, error, exit_code, loss_file=loss_file, results=results)
        )

    def _store_loss_file(self, machine: Machine, job: Job) -> LossFile | None:
        if job.work_type != "training" or job.rank:
            return None
        digest = digest_of(f"{job.job} {job.fence} losses")
        self._world.file_sizes[digest] = LOSS_FILE_BYTES
        self._storage.store(machine, [digest])
        return LossFile(digest, LOSS_FILE_BYTES)

"""The driver that runs jobs on an agentless SSH host.

Jobs use the same shim as on a node, and their directories are mirrored locally. All job state is on the host: the shim
runs in its own session, and the lease is a file. A job therefore keeps running even if the connection, this driver or
the gateway node fails. The driver polls the host to renew leases, forward signals, and fetch new log and progress
output.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import Collection, Coroutine, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import msgspec

from executors.jobs import environment, templates
from executors.jobs.checkpoint_snapshot import SNAPSHOT, CheckpointSnapshot
from executors.jobs.declared_outputs import make_glob_relative_to_job_dir
from executors.jobs.input_files import STATE_DIR
from executors.jobs.job_dir import MAX_RESULT_BYTES, JobDir, ProgramContext, id_to_file_name
from executors.jobs.job_secrets import remember_secrets
from executors.machine import host
from executors.machine.gpu.nvml import (
    GpuScanResult,
)
from executors.pacing import PollTimer
from executors.process import job_cache, kill_evidence, shim_files
from executors.process.control import ProcessIdentity
from executors.process.linked_inputs import LINKED_INPUTS_FILE
from executors.process.shim_client import ShimJobSpec
from executors.results import collect
from executors.results.output_files import REMOTE_LINKS_FILE
from executors.results.result_format import NoUsableResult
from executors.storage.file_copies import ProgramNotInstalled
from executors.text.secret_masks import find_secrets
from executors.threads import run_in_thread_pool
from ringrift_cluster.extensions.ssh_client.login import HostUnreachable, SshTarget
from ringrift_cluster.extensions.ssh_hosts.connection import (
    ReconnectingConnection,
    RemoteError,
    SharedSshResources,
    SshConnection,
)
from ringrift_cluster.extensions.ssh_hosts.files import (
    FileTransfer,
    count_body_bytes,
    extract_output_globs_from_result,
    validate_output_path,
)
from ringrift_cluster.extensions.ssh_hosts.nvidia_smi import parse_nvidia_smi
from ringrift_cluster.extensions.ssh_hosts.remote.files import CHECKPOINT_ARCHIVE, HostClaimedByOtherAgent
from ringrift_cluster.extensions.ssh_hosts.remote.frames import MAX_BODY_BYTES
from statemachine.settings.templates import Template
from statemachine.types import Gpu

log = logging.getLogger(__name__)

#: Polling interval for a host that has no running jobs.
IDLE_POLL_S = 5.0
GPU_POLL_INTERVAL_S = 30.0
#: Timeout for requests that may take minutes.
SLOW_REQUEST_TIMEOUT_S = 600.0
CLEANUP_INTERVAL_S = 3600.0


@dataclass(slots=True)
class RunningJob:
    """A job whose shim was running at the last poll."""

    folder: Path
    process: ProcessIdentity
    #: Lease expiry on the local clock, or 0 if the lease has not been renewed yet.
    lease_ends_at_s: float = 0.0
    #: Pending signal ("stop" or "kill"). Cleared after a poll has forwarded it.
    signal: str = ""
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class SshDriver:
    """The driver for one SSH host, valid until the host reboots. `run` polls the host. Use from one event loop only."""

    def __init__(self, connection: ReconnectingConnection, data_dir: Path, limits: SharedSshResources) -> None:
        self.name = connection.name
        self.boot_id = connection.boot_id
        self._connection = connection
        self._data_dir = data_dir
        self._limits = limits
        self._hello = connection.hello
        remember_secrets(find_secrets(connection.hello["environ"]))
        self._root = Path(str(connection.hello["root"]))
        self._loop = asyncio.get_running_loop()
        self._gpus = str(connection.hello["gpus"])
        #: GPUs that nvidia-smi has listed so far.
        self._known_gpus: dict[str, Gpu] = {}
        self._gpus_read_s = self._last_gpu_query_s = self._last_cleanup_s = limits.clock.boot_s()
        self._files = FileTransfer(connection.call, limits, connection.name)
        #: Running jobs, keyed by directory name.
        self._jobs: dict[str, RunningJob] = {}
        #: Starts again with each job, so that the end of a short job is noticed promptly.
        self._poll_timer = PollTimer(limits.poll_interval_s)
        self._tasks: set[asyncio.Task[object]] = set()
        self._superseded: RemoteError | None = None

    @classmethod
    async def open(cls, name: str, target: SshTarget, data_dir: Path, limits: SharedSshResources) -> SshDriver:
        """Connect, retrying until the host responds."""
        return cls(await ReconnectingConnection.open(name, target, limits), data_dir, limits)

    # --- polling ------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Poll the host until cancelled. Raises HostRebooted, and RemoteError if another agent claimed the host."""
        try:
            while True:
                if self._superseded is not None:
                    raise self._superseded
                try:
                    link = await self._connection.ensure_connected()
                    has_more = await self._send_leases_and_fetch_job_output(link)
                    self._limits.backoff.record_success(self.name)
                    await self._query_gpus_and_clean_up_if_due(link)
                except HostUnreachable as error:
                    await self._connection.close_and_back_off(error)
                    continue
                poll_interval_s = self._poll_timer.compute_pause_s() if self._jobs else IDLE_POLL_S
                pause_s = 0.0 if has_more else poll_interval_s
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._connection.wake.wait()
                self._connection.wake.clear()
        finally:
            self._connection.stop_reconnecting()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            await self._connection.close()

    async def close_connection(self) -> None:
        """Close the connection. Use this only if `run` was never called."""
        await self._connection.close()

    async def _send_leases_and_fetch_job_output(self, link: SshConnection) -> bool:
        """Forward leases and signals, and fetch new output. Return whether more output is waiting.

        Raises HostUnreachable and HostRebooted.
        """
        requests = {}
        for name, job in list(self._jobs.items()):
            requests[name] = {
                "pid": job.process.pid,
                "ticks": job.process.ticks,
                "lease": self._connection.convert_local_time_to_host_clock(job.lease_ends_at_s)
                if job.lease_ends_at_s
                else 0.0,
                "signal": job.signal,
                **await self._files.describe_mirror(job.folder),
            }
        response = await link.call("poll", jobs=requests)
        self._connection.update_clock_offset_and_disk_usage(response)
        body, has_more = response["body"], False
        for name, job_status in response["jobs"].items():
            running_job = self._jobs.get(name)
            size = count_body_bytes(job_status)
            part, body = body[:size], body[size:]
            if running_job is None:
                continue
            has_more |= await self._files.update_mirror(running_job.folder, part, job_status)
            if running_job.signal == requests[name]["signal"]:
                running_job.signal = ""
            if not job_status["alive"]:
                # `delete_job_files` may have removed the job during the await above.
                self._jobs.pop(name, None)
                running_job.ended.set()
        return has_more

    async def _query_gpus_and_clean_up_if_due(self, link: SshConnection) -> None:
        now = self._limits.clock.boot_s()
        # A known GPU is reported as lost while the output is empty, so the queries must continue.
        if now - self._last_gpu_query_s >= GPU_POLL_INTERVAL_S and (self._gpus or self._known_gpus):
            self._last_gpu_query_s = now
            self._gpus = str((await link.call("gpus"))["gpus"])
            self._gpus_read_s = now
        if now - self._last_cleanup_s >= CLEANUP_INTERVAL_S:
            self._last_cleanup_s = now
            files, checkpoints_s = self._limits.max_input_cache_bytes, self._limits.checkpoint_retention_s
            # Run the cleanup in the background so that it does not delay polling.
            self._run_in_background(
                link.call("tidy", within_s=SLOW_REQUEST_TIMEOUT_S, files_bytes=files, checkpoints_s=checkpoints_s)
            )

    # --- the machine -----------------------------------------------------------

    def is_reachable(self) -> bool:
        return self._connection.is_reachable()

    def count_free_job_slots(self) -> int:
        return self._limits.count_free_job_slots()

    def read_host_facts(self) -> host.HostFacts:
        hello = self._hello
        return host.HostFacts(
            hostname=str(hello["hostname"])[:256],
            platform=str(hello["platform"])[:256],
            cpu_cores=int(hello["cores"]),
            ram_bytes=int(hello["ram_bytes"]),
            disk_bytes=self._connection.disk.total_bytes,
        )

    def measure_disk_space(self) -> tuple[host.DiskSpace, ...]:
        return self._connection.disk, host.measure_disk_space(self._data_dir)

    def measure_load(self) -> None:
        """Return None, because the host reports only its static properties and its disk usage."""

    def scan(self) -> GpuScanResult:
        """Return the host's GPUs as of the last query. The agent uses this instead of scanning local GPUs."""
        age_s = self._limits.clock.boot_s() - self._gpus_read_s
        scan = parse_nvidia_smi(self._gpus, int(self._hello["ram_bytes"]), self._known_gpus.values())
        self._known_gpus |= {gpu.uuid: gpu for gpu in scan.gpus if not gpu.fault}
        return replace(scan, age_s=age_s)

    def close(self) -> None:
        """Do nothing, because there are no resources to release."""

    def get_claiming_incarnation(self) -> int:
        return max(int(self._connection.hello["owner"]), 0)

    async def claim_machine(self, incarnation: int, held: Collection[Path]) -> None:
        self._connection.incarnation = incarnation
        await self._connection.call(
            "claim", within_s=SLOW_REQUEST_TIMEOUT_S, incarnation=incarnation, held=[folder.name for folder in held]
        )

    def build_program_context(self, folder: JobDir, cache_name: str = "") -> ProgramContext:
        environ = {str(k): str(v) for k, v in self._hello["environ"].items()}
        cache = self._root / job_cache.CACHES_DIR / cache_name if cache_name else None
        return ProgramContext(self._root / "jobs" / folder.path.name, str(self._hello["python"]), environ, cache)

    # --- before the program -----------------------------------------------------------------------------------

    async def populate_job_dir(
        self, folder: JobDir, files: Mapping[str, Path], template: Template, checkpoint: Path | None
    ) -> None:
        uploads = list(files.values())
        if checkpoint:
            uploads.append(checkpoint)
        for path in {path.name: path for path in uploads}.values():
            await self._files.upload_artifact(path)
        program = self.build_program_context(folder)
        private_dirs: list[str] = []
        if template.private:
            private_dirs = list(environment.build_private_dir_env_variables(program.folder).values())
        try:
            response = await self._connection.call(
                "populate",
                within_s=SLOW_REQUEST_TIMEOUT_S,
                name=folder.path.name,
                private=private_dirs,
                tree=template.tree,
                leave_out=list(template.leave_out),
                state=template.state,
                checkpoint=id_to_file_name(folder.work),
                packed=checkpoint.name if checkpoint else "",
                texts=await run_in_thread_pool(self._limits.disk, _read_job_description_files, folder.path),
                links={
                    name: path.name for name, path in templates.add_input_extension_aliases(template, files).items()
                },
            )
        except RemoteError as error:
            # These errors are permanent: retrying the work item would fail in the same way.
            permanent_error = {kind.__name__: kind for kind in (ProgramNotInstalled, ValueError)}.get(error.kind)
            raise permanent_error(str(error)) if permanent_error else error from error
        folder.source_commit = str(response["commit"])
        if response.get("has_linked_inputs"):
            await run_in_thread_pool(self._limits.disk, (folder.path / LINKED_INPUTS_FILE).touch)

    async def start_shim(
        self, folder: Path, order: ShimJobSpec, lease_ends_at_s: float, secrets: Mapping[str, str]
    ) -> ProcessIdentity:
        remember_secrets(find_secrets(order.env))  # Only the host has the job's order.json.
        fields = msgspec.to_builtins(order)
        while True:
            try:
                async with asyncio.timeout(lease_ends_at_s - self._limits.clock.boot_s()):
                    link = await self._connection.wait_for_connection()
            except TimeoutError:
                raise HostUnreachable(f"{self.name} did not respond before the lease expired") from None
            try:
                lease = self._connection.convert_local_time_to_host_clock(lease_ends_at_s)
                response = await link.call("start", name=folder.name, order=fields, lease=lease, secrets=dict(secrets))
            except HostUnreachable:
                self._connection.request_reconnect(link)
                continue
            except RemoteError as error:
                if error.kind == ProgramNotInstalled.__name__:
                    raise ProgramNotInstalled(str(error)) from error
                if error.kind != HostClaimedByOtherAgent.__name__:
                    raise
                self._superseded = error
                self._connection.wake.set()
                # Wait to be cancelled. `run` will fail and stop this agent, and the next agent starts the job.
                await self._loop.create_future()
            return self._track_running_job(folder, response)

    # --- while the program runs ----------------------------------------------------------------------------

    async def find_running_shim(self, folder: Path, known: ProcessIdentity) -> ProcessIdentity | None:
        response = await self._connection.call("find", name=folder.name, pid=known.pid, ticks=known.ticks)
        return self._track_running_job(folder, response) if response["pid"] else None

    def _track_running_job(self, folder: Path, response: Mapping[str, Any]) -> ProcessIdentity:
        """Start polling a job whose shim the host has reported as running."""
        process = ProcessIdentity(self.boot_id, int(response["pid"]), int(response["ticks"]))
        self._poll_timer = PollTimer(self._limits.poll_interval_s)
        self._connection.wake.set()
        return self._jobs.setdefault(folder.name, RunningJob(folder, process)).process

    async def has_exit_record(self, folder: Path) -> bool:
        return bool((await self._connection.call("find", name=folder.name, pid=0, ticks=0))["ended"])

    async def wait_for_shim_exit(self, folder: Path, process: ProcessIdentity) -> None:
        if job := self._jobs.get(folder.name):
            await job.ended.wait()

    def request_job_stop(self, folder: Path, process: ProcessIdentity) -> None:
        self._queue_job_signal(folder, "stop")

    def request_job_kill(self, folder: Path, process: ProcessIdentity) -> None:
        self._queue_job_signal(folder, "kill")

    def _queue_job_signal(self, folder: Path, signal: str) -> None:
        if job := self._jobs.get(folder.name):
            job.signal = signal
            self._connection.wake.set()

    def force_kill(self, folder: Path, process: ProcessIdentity) -> None:
        self._run_in_background(self._kill_remote_job(folder, process, obey=False))

    def renew_lease(self, folder: Path, ends_at_s: float) -> None:
        if job := self._jobs.get(folder.name):
            job.lease_ends_at_s = ends_at_s

    async def kill_shim_and_job(self, folder: Path, process: ProcessIdentity) -> None:
        await self._kill_remote_job(folder, process, obey=True)

    async def _kill_remote_job(self, folder: Path, process: ProcessIdentity, *, obey: bool) -> None:
        await self._connection.call("end", name=folder.name, pid=process.pid, ticks=process.ticks, obey=obey)

    async def kill_leftover_processes(self, folder: Path) -> bool:
        response = await self._connection.call("end_leftovers", name=folder.name)
        try:
            await self._fetch_final_logs_and_exit_record(folder)
        except OSError as error:
            # Callers repeat a failed kill, so an unwritable disk on the gateway would keep the job from ending.
            log.warning("event=final_logs_not_fetched host=%s directory=%s error=%s", self.name, folder.name, error)
        return bool(response["ended"])

    def _run_in_background(self, call: Coroutine[Any, Any, object]) -> None:
        """Run a request in the background as soon as the host is reachable."""
        task = asyncio.create_task(call)
        self._tasks.add(task)
        task.add_done_callback(self._on_background_task_done)

    def _on_background_task_done(self, task: asyncio.Task[object]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            log.warning("event=host_task_failed host=%s error=%s", self.name, error)

    # --- after the program ------------------------------------------------------------------------------------

    async def collect_outputs(self, folder: Path, template: Template) -> None:
        name = folder.name
        exit_record = await self._fetch_final_logs_and_exit_record(folder)
        if exit_record is None or exit_record.get("error"):
            response = await self._connection.call("end_leftovers", name=name)
            if evidence := response["kill_evidence"]:
                await run_in_thread_pool(self._limits.disk, kill_evidence.save_kill_evidence, folder, evidence)
        if exit_record is None:
            return
        result = await self._files.read_remote_file(name, "result.json", MAX_RESULT_BYTES + 1)
        if result is not None:
            await run_in_thread_pool(self._limits.disk, (folder / "result.json").write_bytes, result)
            globs = extract_output_globs_from_result(result)
            directory_globs = list(globs)
        else:
            globs = [make_glob_relative_to_job_dir(rule.glob) for rule in template.outputs]
            directory_globs = [make_glob_relative_to_job_dir(rule.glob) for rule in template.outputs if rule.directory]
        if globs:
            manifest = await self._connection.call("manifest", name=name, globs=globs)
            if links := manifest["links"]:
                await run_in_thread_pool(self._limits.disk, (folder / REMOTE_LINKS_FILE).write_text, json.dumps(links))
            for path, size in sorted(manifest["files"].items()):
                await self._files.download_output(folder, validate_output_path(path), int(size))
        if template.state and not exit_record.get("signal"):
            directory_globs.append(STATE_DIR)
        if directory_globs:
            await self._download_output_directories(folder, directory_globs)

    async def _download_output_directories(self, folder: Path, globs: list[str]) -> None:
        """Fetch each matching directory as an archive, which takes the directory's path in the local job directory."""
        response = await self._connection.call(
            "pack_directories", within_s=SLOW_REQUEST_TIMEOUT_S, name=folder.name, globs=globs
        )
        for path, (archive, size) in sorted(response["archives"].items()):
            target = folder / (path if path == STATE_DIR else validate_output_path(path))
            await self._files.download_output(folder, validate_output_path(archive), int(size))
            await run_in_thread_pool(self._limits.disk, _move_archive_to_directory_path, folder / archive, target)

    async def _fetch_final_logs_and_exit_record(self, folder: Path) -> dict[str, Any] | None:
        """Fetch the remaining logs and return the exit record, or None if the shim wrote none."""
        has_more = True
        while has_more:
            request = {"pid": 0, "ticks": 0, "lease": 0.0, "signal": "", **await self._files.describe_mirror(folder)}
            response = await self._connection.call("poll", jobs={folder.name: request})
            has_more = await self._files.update_mirror(folder, response["body"], response["jobs"][folder.name])
        record = await self._files.read_remote_file(folder.name, "exit.json", MAX_BODY_BYTES)
        if record is not None:
            await run_in_thread_pool(
                self._limits.disk,
                shim_files.write_atomically,
                str(folder / "exit.json"),
                record.decode("utf-8", "replace"),
            )
        return await run_in_thread_pool(self._limits.disk, shim_files.read_json_record, str(folder / "exit.json"))

    async def discard_checkpoint(self, folder: JobDir) -> None:
        name = id_to_file_name(folder.work)
        await self._connection.call("discard_checkpoint", within_s=SLOW_REQUEST_TIMEOUT_S, checkpoint=name)

    async def hash_checkpoint_contents(self, folder: JobDir) -> tuple[str, str]:
        response = await self._connection.call(
            "hash_checkpoint", within_s=SLOW_REQUEST_TIMEOUT_S, name=folder.path.name
        )
        files, binary_files = response["hashes"]
        return str(files), str(binary_files)

    async def snapshot_checkpoint(self, folder: JobDir, previous: str) -> CheckpointSnapshot:
        name = folder.path.name
        response = await self._connection.call(
            "snapshot", within_s=SLOW_REQUEST_TIMEOUT_S, name=name, work=folder.work, previous=previous
        )
        snapshot = CheckpointSnapshot(
            str(response["fingerprint"]), int(response["size_bytes"]), str(response["problem"])
        )
        if snapshot.size_bytes:
            await self._files.download_output(folder.path, SNAPSHOT, snapshot.size_bytes)
        return snapshot

    async def fetch_checkpoint_archive(self, folder: JobDir) -> Path | None:
        packed = await self._connection.call("pack", name=folder.path.name, within_s=SLOW_REQUEST_TIMEOUT_S)
        if not packed["size"]:
            return None
        await self._files.download_output(folder.path, CHECKPOINT_ARCHIVE, int(packed["size"]))
        return folder.path / CHECKPOINT_ARCHIVE

    def run_result_command(self, folder: Path, template: Template) -> bytes:
        try:
            return asyncio.run_coroutine_threadsafe(
                self._run_remote_result_command(folder, template), self._loop
            ).result()
        except RemoteError as error:
            raise NoUsableResult(str(error)) from error

    async def _run_remote_result_command(self, folder: Path, template: Template) -> bytes:
        limit_s = collect.RESULT_COMMAND_TIMEOUT_S
        try:
            request: dict[str, Any] = {"name": folder.name, "argv": list(template.result), "limit_s": limit_s}
            return bytes(
                (await self._connection.call("ask", within_s=limit_s + SLOW_REQUEST_TIMEOUT_S, **request))["body"]
            )
        finally:
            stderr = await self._files.read_remote_file(folder.name, "result-command.log", MAX_BODY_BYTES)
            await run_in_thread_pool(self._limits.disk, (folder / "result-command.log").write_bytes, stderr or b"")

    async def delete_job_files(self, folder: JobDir, *, checkpoint: str = "") -> None:
        await run_in_thread_pool(self._limits.disk, folder.delete_all_but_logs, checkpoint=checkpoint)
        self._jobs.pop(folder.path.name, None)
        checkpoint_name = id_to_file_name(checkpoint) if checkpoint else ""
        self._run_in_background(
            self._connection.call(
                "drop", within_s=SLOW_REQUEST_TIMEOUT_S, name=folder.path.name, checkpoint=checkpoint_name
            )
        )


def _move_archive_to_directory_path(archive: Path, target: Path) -> None:
    """Move an archive to the path of its directory. Raises OSError."""
    if target.is_dir():
        raise OSError(f"the directory {target.name} is an output, so its files cannot also be outputs on an SSH host")
    target.parent.mkdir(parents=True, exist_ok=True)
    archive.replace(target)


def _read_job_description_files(folder: Path) -> dict[str, str]:
    """Return the contents of the files that describe the work item to the job, keyed by file name."""
    return {path.name: path.read_text(encoding="utf-8") for path in folder.iterdir() if path.is_file()}

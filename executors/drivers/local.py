"""The driver that runs jobs on the local machine."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Collection, Mapping
from concurrent.futures import Executor
from pathlib import Path

from executors.jobs.checkpoint_contents import hash_directory_contents
from executors.jobs.checkpoint_recovery import distrust_unsynced_saves
from executors.jobs.checkpoint_snapshot import CheckpointSnapshot, take_snapshot
from executors.jobs.job_dir import JobDir, ProgramContext
from executors.jobs.job_environment_layer import move_job_to_own_layer
from executors.machine import host
from executors.process import control as process_control
from executors.process import job_cache, kill_evidence, shim_client
from executors.process.control import ProcessIdentity
from executors.process.shim_client import ShimJobSpec
from executors.results import collect
from executors.storage.working_copies import WorkingCopies
from executors.threads import run_in_thread_pool
from statemachine.settings.templates import Template


class LocalDriver:
    """Runs jobs as local processes. `disk` and `starts` are thread pools for large files and for job startup."""

    def __init__(
        self, data_dir: Path, disk: Executor, starts: Executor, boot_id: str = "", copies: WorkingCopies | None = None
    ) -> None:
        self.boot_id = boot_id or host.boot_id()
        self._data_dir = data_dir
        self._disk = disk
        self._starts = starts
        self._copies = copies
        self._load_meter = host.LoadMeter()

    def is_reachable(self) -> bool:
        return True

    def count_free_job_slots(self) -> int:
        return sys.maxsize

    def read_host_facts(self) -> host.HostFacts:
        return host.read_host_facts(self._data_dir)

    def measure_disk_space(self) -> tuple[host.DiskSpace, ...]:
        return (host.measure_disk_space(self._data_dir),)

    def measure_load(self) -> host.HostLoad:
        return self._load_meter.measure_load()

    def get_claiming_incarnation(self) -> int:
        return 0

    async def claim_machine(self, incarnation: int, held: Collection[Path]) -> None:
        """Make the job directories private, and check abandoned saves. No other agent shares this data directory."""
        process_control.ensure_private_dir(self._data_dir / "jobs")
        await run_in_thread_pool(self._disk, self._check_saves_of_abandoned_jobs, {folder.name for folder in held})

    def _check_saves_of_abandoned_jobs(self, held_names: Collection[str]) -> None:
        # A power cut can lose a job's record in the state database. Only unreported jobs still have out/.
        for out_dir in self._data_dir.glob("jobs/*/out"):
            if out_dir.parent.name not in held_names:
                distrust_unsynced_saves(out_dir.parent)

    def build_program_context(self, folder: JobDir, cache_name: str = "") -> ProgramContext:
        cache = self._data_dir / job_cache.CACHES_DIR / cache_name if cache_name else None
        return ProgramContext(folder.path, sys.executable, os.environ, cache)

    async def populate_job_dir(
        self, folder: JobDir, files: Mapping[str, Path], template: Template, checkpoint: Path | None
    ) -> None:
        populate_task = asyncio.ensure_future(
            run_in_thread_pool(self._starts, folder.populate, files, template, True, self._copies)
        )
        try:
            await asyncio.shield(populate_task)
        except asyncio.CancelledError:
            # A thread cannot be cancelled, and the caller must not touch the directory until the thread finishes.
            await asyncio.wait([populate_task])
            raise

    async def start_shim(
        self, folder: Path, order: ShimJobSpec, lease_ends_at_s: float, secrets: Mapping[str, str]
    ) -> ProcessIdentity:
        def check_and_start_shim() -> ProcessIdentity:
            if order.is_cache_required:
                job_cache.create_cache(Path(order.cache))
            process_control.require_program_installed(order.argv, order.cwd, order.env)
            isolated_order = move_job_to_own_layer(folder, order)
            return shim_client.start_shim(folder, isolated_order, lease_ends_at_s, self.boot_id, secrets)

        return await run_in_thread_pool(self._starts, check_and_start_shim)

    async def find_running_shim(self, folder: Path, known: ProcessIdentity) -> ProcessIdentity | None:
        if known.pid:
            return known if process_control.is_process_alive(known, self.boot_id) else None
        return await run_in_thread_pool(self._disk, process_control.find_job_shim_process, folder, self.boot_id)

    async def has_exit_record(self, folder: Path) -> bool:
        return shim_client.read_exit_record(folder) is not None

    async def wait_for_shim_exit(self, folder: Path, process: ProcessIdentity) -> None:
        await shim_client.wait_for_shim_exit(process, self.boot_id)

    def request_job_stop(self, folder: Path, process: ProcessIdentity) -> None:
        process_control.request_graceful_stop(process, self.boot_id)

    def request_job_kill(self, folder: Path, process: ProcessIdentity) -> None:
        process_control.request_job_kill(process, self.boot_id)

    def force_kill(self, folder: Path, process: ProcessIdentity) -> None:
        self._disk.submit(process_control.force_kill, process, folder, self.boot_id)

    def renew_lease(self, folder: Path, ends_at_s: float) -> None:
        shim_client.renew_lease(folder, ends_at_s)

    async def kill_shim_and_job(self, folder: Path, process: ProcessIdentity) -> None:
        await run_in_thread_pool(self._disk, process_control.kill_shim_and_job, process, folder, self.boot_id)

    async def kill_leftover_processes(self, folder: Path) -> bool:
        return await run_in_thread_pool(self._disk, process_control.kill_leftover_processes, folder, self.boot_id)

    async def collect_outputs(self, folder: Path, template: Template) -> None:
        def clean_up_after_shim() -> None:
            shim_client.kill_leftover_processes(folder, self.boot_id)
            kill_evidence.record_kill_evidence(folder)

        await run_in_thread_pool(self._disk, clean_up_after_shim)

    async def discard_checkpoint(self, folder: JobDir) -> None:
        pass

    async def hash_checkpoint_contents(self, folder: JobDir) -> tuple[str, str]:
        return await run_in_thread_pool(self._disk, hash_directory_contents, folder.path / "checkpoint")

    async def snapshot_checkpoint(self, folder: JobDir, previous: str) -> CheckpointSnapshot:
        return await run_in_thread_pool(self._disk, take_snapshot, folder.path, folder.work, previous)

    async def fetch_checkpoint_archive(self, folder: JobDir) -> Path | None:
        return None

    def run_result_command(self, folder: Path, template: Template) -> bytes:
        return collect.run_result_command(folder, template.result)

    async def delete_job_files(self, folder: JobDir, *, checkpoint: str = "") -> None:
        if self._copies is not None:
            await run_in_thread_pool(self._disk, self._copies.reclaim_job_copies, folder.path)
        await run_in_thread_pool(self._disk, folder.delete_all_but_logs, checkpoint=checkpoint)

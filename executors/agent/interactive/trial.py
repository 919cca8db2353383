"""Runs a template once, outside the queue, with the same directory layout, shim and result checks as a job."""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from executors.engines import modes as engine_modes
from executors.jobs import machine_speed, output_patterns, templates
from executors.jobs.checkpoint_archive import BadCheckpoint, unpack_checkpoint_archive
from executors.jobs.job_dir import BadInputName, JobDir, ProgramContext
from executors.jobs.job_environment_layer import move_job_to_own_layer
from executors.jobs.secrets_file import read_secrets_file
from executors.jobs.templates import TemplateError
from executors.machine import host
from executors.process import boot_clock, job_cache, kill_evidence, shim_client
from executors.process import control as process_control
from executors.process.control import ProcessIdentity
from executors.results import collect, finished_jobs, killed_shims
from executors.results.outcome import Failure, Success
from executors.results.output_errors import explain_missing_gpu
from executors.results.progress import ProgressReader
from executors.results.result_format import is_inside_out_dir
from executors.storage import directory_archive
from executors.storage.file_copies import ProgramNotInstalled, remove_tree
from executors.storage.working_copies import WORKING_COPIES_DIR, WorkingCopies
from executors.text.files import InvalidTextError
from executors.text.shell_lines import insert_input_paths
from executors.types import Made, Progress, Report
from statemachine.commands.work import AddWork
from statemachine.queries import Assignment, ResolvedInput
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.templates import Template
from statemachine.types import Needs

POLL_INTERVAL_S = 0.2
#: The shim stops the program if this process does not renew the lease within this time.
LEASE_S = 300.0
RENEW_S = 30.0


class TrialError(Exception):
    """A trial run of the template could not be started. The message gives the reason."""


class OriginalJob(NamedTuple):
    """A job of the cluster that a trial repeats, with the same IDs and therefore the same seed."""

    job: Job
    work: Work
    #: The digest of each input, by name.
    digests: Mapping[str, str]
    #: The archive from which the checkpoint directory is restored.
    checkpoint: Path | None
    #: Whether exit code 0 suffices for success.
    is_result_optional: bool


class Trial:
    """A prepared trial run of a template. Call `run` once. The job directory is not deleted afterwards."""

    def __init__(
        self,
        data_dir: Path,
        template: Template,
        params: Mapping[str, str],
        inputs: Mapping[str, Path],
        *,
        config: str = "",
        grace_s: float = 60.0,
        inherited: Mapping[str, str] | None = None,
        program_env_file: Path | None = None,
        gpus: tuple[str, ...] = (),
        original: OriginalJob | None = None,
        cache: Path | None = None,
        work_id: str = "trial",
    ) -> None:
        """Validate the template and prepare the job directory. The program sees only `gpus`. Raises TrialError.

        `cache` is a cache that the trial shares with other programs. Without it, the trial has an empty cache, which
        `run` deletes.
        """
        if problems := templates.find_template_errors(template) or output_patterns.describe_slow_regexes(template):
            raise TrialError("; ".join(problems))
        if engine_error := engine_modes.describe_unsupported_engine_error(template.argv, params.get("engine", "")):
            raise TrialError(engine_error)
        if machine_speed.template_needs_speed_benchmark(template):
            template = machine_speed.add_speed_to_template(template, machine_speed.benchmark_local_machine_speed())
        self._process: ProcessIdentity | None = None
        self._is_kill_requested = False
        self._inherited = dict(os.environ if inherited is None else inherited)
        self._template = template
        try:
            self._secrets = read_secrets_file(program_env_file) if program_env_file is not None else {}
        except InvalidTextError as error:
            raise TrialError(str(error)) from error
        self._grace_s = template.grace_ms / 1000 or grace_s
        # The work ID determines the random seed. Include the config, so that configs get different initial models.
        spec = AddWork(f"{work_id}-{config}".rstrip("-"), "trial", config=config, params=dict(params))
        self._work = Work(spec, WorkStatus.RUNNING, 1, 0, 0)
        job = Job(
            job=f"{work_id}.1", work=work_id, work_type="trial", config=config, peer="", incarnation=0, fence=1,
            desired=Desired.RUN, actual=Actual.RUNNING, granted_at_ms=0, lease_ms=int(LEASE_S * 1000),
            renewed_at_ms=0, needs=template.needs or Needs(), timeout_ms=0, gpus=gpus,
        )  # fmt: skip
        if original is not None:
            spec = replace(original.work.spec, params=dict(params))
            self._work = replace(original.work, spec=spec)
            job = replace(original.job, gpus=gpus, gang=UNSET, needs=replace(original.job.needs, nodes=1))
        self._job = job
        self._is_result_optional = original is not None and original.is_result_optional
        digests = original.digests if original is not None else {}
        resolved = tuple(
            ResolvedInput(name, digests.get(name, ""), path.stat().st_size, ()) for name, path in inputs.items()
        )
        self.folder = JobDir(data_dir, job.job, job.fence, job.work)
        self._own_cache = self.folder.path / ".trial-cache"
        cache = cache or self._own_cache
        try:
            program = ProgramContext(self.folder.path, sys.executable, self._inherited, cache)
            paths = self.folder.prepare(Assignment(job, self._work, template, resolved, 0), inputs, template, program)
            self.rendered = templates.render_job_command(template, spec, job, paths, program.environ)
            if command := self._work.command:
                self.rendered = replace(self.rendered, argv=command.argv, env={**self.rendered.env, **command.env})
            if self._work.line:
                line = insert_input_paths(self._work.line, inputs, self.folder.path)
                self.rendered = replace(self.rendered, argv=(*self.rendered.argv, line))
            if original is None:
                self.folder.populate(inputs, template)
            else:
                # The downloaded window of a rerun may not fit on the disk twice.
                copies = WorkingCopies(data_dir / WORKING_COPIES_DIR, lambda: shutil.disk_usage(data_dir).free // 2)
                self.folder.populate(inputs, template, stored=True, copies=copies)
            if self.rendered.is_cache_required:
                job_cache.create_cache(cache)  # A debugger runs the command without a shim.
            if original is not None and original.checkpoint is not None:
                unpack_checkpoint_archive(original.checkpoint, (self.folder.path / "checkpoint").resolve(), "")
        except (TemplateError, BadCheckpoint, BadInputName, ProgramNotInstalled, OSError, ValueError) as error:
            raise TrialError(str(error)) from error

    @property
    def env(self) -> dict[str, str]:
        """The environment variables that the program adds or overrides, relative to the caller's environment."""
        return {k: v for k, v in sorted(self.rendered.env.items()) if self._inherited.get(k) != v}

    def run(
        self,
        *,
        stop_after_s: float = 0.0,
        on_progress: Callable[[Progress], None] = lambda _: None,
        interrupted: Callable[[], bool] = lambda: False,
        pipes: tuple[Path, Path] | None = None,
    ) -> Report:
        """Run the program until it exits, and return a report. Blocking.

        After `stop_after_s`, or when `interrupted` returns True, the program is stopped as the cluster would stop it:
        SIGTERM, a grace period, then SIGKILL. `pipes` are the paths of the program's stdin and stdout. Raises
        TrialError if the shim cannot be started.
        """
        boot_id = host.boot_id()
        order = replace(self.rendered, grace_s=self._grace_s, sample_memory=True)
        if pipes is not None:
            order = replace(order, stdin=str(pipes[0]), stdout=str(pipes[1]))
        start_s = time.monotonic()
        try:
            order = move_job_to_own_layer(self.folder.path, order)
            process = shim_client.start_shim(
                self.folder.path, order, boot_clock.seconds_since_boot() + LEASE_S, boot_id, self._secrets
            )
        except OSError as error:
            raise TrialError(f"cannot start the job's shim process: {error}") from error
        self._process = process
        renewed_s = start_s
        reader = ProgressReader.create_for_template(self.folder.path, self._template)
        last_progress, stop_cause, stop_requested_s = None, "", 0.0
        while process_control.is_process_alive(process, boot_id):
            now = time.monotonic()
            if now - renewed_s >= RENEW_S:
                shim_client.renew_lease(self.folder.path, boot_clock.seconds_since_boot() + LEASE_S)
                renewed_s = now
            is_overdue = stop_after_s and now - start_s >= stop_after_s
            if not stop_cause and (interrupted() or is_overdue):
                stop_cause, stop_requested_s = "asked", now
                process_control.request_graceful_stop(process, boot_id)
            if new_progress := self.folder.read_new_progress(reader):
                last_progress = new_progress
                on_progress(new_progress)
            process_control.reap_child(process.pid)
            time.sleep(POLL_INTERVAL_S)  # Progress is written to files, so it must be polled.
        ended_s = time.monotonic()
        last_progress = self.folder.read_new_progress(reader) or last_progress
        report = self._build_trial_report(
            stop_cause, ended_s - start_s, last_progress, ended_s - stop_requested_s if stop_requested_s else 0.0
        )
        remove_tree(self._own_cache)
        return report

    def kill(self) -> None:
        """Kill the program without waiting for it to exit. Thread-safe."""
        if self._process is not None:
            self._is_kill_requested = True
            process_control.request_job_kill(self._process, host.boot_id())

    def _build_trial_report(self, cause: str, seconds: float, progress: Progress | None, stop_seconds: float) -> Report:
        path, template = self.folder.path, self._template
        shim_client.kill_leftover_processes(path, host.boot_id())
        verdict = finished_jobs.determine_job_outcome(
            self.folder,
            self._work,
            template,
            cause,
            lambda: collect.run_result_command(path, template.result),
            is_result_optional=self._is_result_optional,
        ).mask_secrets(path)
        exit_record = shim_client.read_exit_record(self.folder.path)
        if isinstance(verdict, Failure) and not cause and not self._is_kill_requested:
            verdict = self._attribute_signal_to_shim(verdict, exit_record)
        report = Report(
            argv=self.rendered.argv,
            cwd=self.rendered.cwd,
            env=self.env,
            verdict="failed",
            exit_code=verdict.exit_code,
            ended_by=_describe_exit_cause(exit_record),
            seconds=round(seconds, 2),
            progress=progress,
            stop_seconds=round(stop_seconds, 2),
        )
        if isinstance(verdict, Success):
            outputs, missing = self._list_output_files(verdict)
            if not missing:
                return replace(
                    report,
                    verdict="stopped" if verdict.stopped else "completed",
                    counts=verdict.counts,
                    metrics=verdict.metrics,
                    outputs=outputs,
                    match=verdict.match,
                )
            verdict = Failure("no_output", missing, verdict.exit_code)
        verdict = explain_missing_gpu(verdict, self._job.needs, self._job.gpus)
        return replace(report, error_class=verdict.error_class, error=verdict.error)

    def _attribute_signal_to_shim(self, failure: Failure, exit_record: shim_client.ExitRecord | None) -> Failure:
        """Return the failure that the cluster reports if another process has signaled the shim."""
        if exit_record is None:
            evidence = killed_shims.decode_kill_evidence(kill_evidence.record_kill_evidence(self.folder.path))
            return failure if evidence is None else killed_shims.classify_killed_shim(self._job.job, evidence)
        if exit_record.cause in killed_shims.SIGNALS_BY_CAUSE and failure.error_class == "stopped":
            return killed_shims.build_signaled_shim_failure(killed_shims.SIGNALS_BY_CAUSE[exit_record.cause])
        return failure

    def _list_output_files(self, success: Success) -> tuple[tuple[Made, ...], str]:
        outputs = []
        for output in success.outputs:
            path = self.folder.find_output_path(output.path) if is_inside_out_dir(output.path) else None
            if path is None:
                return (), f"result.json lists the output {output.path!r}, which is not in out/"
            outputs.append(Made(output.path, output.kind, directory_archive.measure_total_bytes(path), output.counts))
        return tuple(outputs), ""


def _describe_exit_cause(exit_record: shim_client.ExitRecord | None) -> str:
    if exit_record is None:
        return "a signal of another program to its shim"
    if exit_record.signal:
        return f"signal {exit_record.signal}"
    return "itself" if exit_record.cause == "exited" else exit_record.cause

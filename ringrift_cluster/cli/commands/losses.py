"""The `losses` command, which shows training losses and exports them as CSV or for TensorBoard."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec
from msgspec.structs import replace

from executors.jobs.job_dir import id_to_file_name
from executors.storage.durable_files import write_atomically
from executors.text.plurals import format_count
from executors.tracking import tensorboard as event_files
from executors.tracking.run_directories import derive_training_run_name, get_run_directory
from executors.tracking.tensorboard import ScalarPoint
from executors.types import Curve
from ringrift_cluster.cli.commands.downloads import STDOUT, is_stream, open_download_destination
from ringrift_cluster.cli.core.concurrent_reads import fetch_concurrently
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.default_config import OptionalConfig, choose_config
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, exit_code_for_error, fail
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.render.csv_table import format_csv
from ringrift_cluster.cli.render.format import Quantity
from ringrift_cluster.cli.render.output import print_notice, print_text
from ringrift_cluster.cli.render.table import Printable, Table, wrap_text
from ringrift_cluster.client import Client, ClientError, NotFound, Unreachable
from ringrift_cluster.client.destinations import write_via_draft_file
from ringrift_cluster.client.existing_files import discard_draft_if_identical
from ringrift_cluster.protocol.jobs import JobLosses
from ringrift_cluster.protocol.tables import JobRow, JobSearch, JobTable
from statemachine.schema.artifacts import LOSS_CURVES
from statemachine.schema.jobs import LIVE_JOB

#: Number of points to fetch per loss curve: for the summary table, and for an export.
SUMMARY_POINTS, EXPORT_POINTS = 2, 2000
NO_LOSSES = "no losses reported"
NOTE_WIDTH = 80


class _TrainingJob(NamedTuple):
    job: str
    work: str
    config: str
    #: Empty if the job has been deleted, and only its curves remain.
    peer: str = ""
    state: str = "ended"
    #: The digest of the loss file, if a later item has the same ID and would be selected by the ID of the job.
    shadowed_file: str = ""

    @property
    def suffix(self) -> str:
        """Distinguishes the run from the later ones with its ID."""
        return self.shadowed_file and f"-{self.shadowed_file[:8]}"


class TrainingLosses(msgspec.Struct, frozen=True):
    """A training run with the first and last value of each curve. `file` is the exported TensorBoard file, if any."""

    run: str
    node: str
    state: str
    steps: int = 0
    losses: dict[str, tuple[float | None, float | None]] = {}
    file: str = ""
    problem: str = ""
    scalars: dict[str, tuple[float | None, float | None]] = {}
    omitted: str = ""


def show_training_losses(
    call: CliContext,
    config: OptionalConfig = "",
    last: Annotated[int, Option(help="Number of training runs to show, newest first.", min=1, max=200)] = 10,
    tensorboard: Annotated[
        Path | None, Option(help="Export all curves to this directory, for `tensorboard --logdir DIRECTORY`.")
    ] = None,
    as_csv: Annotated[
        bool, Option("--csv", help="Print all curves as CSV, one row per point.", excludes="--json --tensorboard")
    ] = False,
    out: Annotated[
        str,
        Option(
            help="Write the CSV to this file, or to CONFIG-losses.csv in this directory.",
            excludes="--json --tensorboard",
        ),
    ] = "",
) -> None:
    """Show the first and last losses of each training run, and the other scalars of the newest.

    Runs in progress are included.
    """
    config = choose_config(call.client, config)
    jobs = _fetch_latest_training_jobs(call.client, config, last)
    if not jobs:
        exit_if_config_is_unknown(call.client, config)
        raise fail(
            f"{config} has no training runs yet; run `ringrift-node configs show {config}` to see why.", EXIT_NOT_FOUND
        )
    if as_csv or out:
        _export_losses_as_csv(call, config, jobs, out or STDOUT)
    else:
        reports = _fetch_reports(call, jobs, EXPORT_POINTS if tensorboard else SUMMARY_POINTS)
        call.emit(
            [_build_training_losses(job, reports[job], tensorboard) for job in jobs],
            lambda runs: _format_loss_report(config, runs, tensorboard),
        )


def _export_losses_as_csv(call: CliContext, config: str, jobs: list[_TrainingJob], out: str) -> None:
    """Write each point, oldest run first. Exit with an error if curves that still exist cannot be read."""
    rows: list[list[str | float]] = [["run", "job", "loss", "step", "seconds", "value"]]
    errors: list[ClientError] = []
    for job, report in reversed(_fetch_reports(call, jobs, EXPORT_POINTS).items()):
        if isinstance(report, ClientError):
            print_notice(f"the losses of {job.job} are omitted: {report}")
            errors.append(report)
            continue
        if report.omitted:
            print_notice(f"{report.run}: {report.omitted}")
        for name, curve in report.curves.items():
            for step, seconds, value in zip(curve.steps, curve.seconds, curve.values, strict=True):
                rows.append([report.run, job.job, name, step, seconds, "nan" if value is None else value])
    if len(errors) == len(jobs):
        raise fail(f"no training job of {config} has losses that can be read.", exit_code_for_error(errors[-1]))
    failure = next((error for error in errors if not isinstance(error, NotFound)), None)
    with (
        open_download_destination(call, out, f"{config}-losses.csv") as destination,
        write_via_draft_file(destination.path) as draft,
    ):
        if failure and destination.path.exists():
            message = f"{destination.path} was not replaced, because the export is incomplete; try again later."
            raise fail(message, exit_code_for_error(failure))
        draft.write_text(format_csv(rows), encoding="utf-8")
        discard_draft_if_identical(draft, destination.path, replace=destination.is_named)
    summary = f"wrote the losses of {len(jobs) - len(errors)} of {format_count(len(jobs), 'training job')}"
    if not is_stream(out):
        print_text(f"{destination.path}: {summary}")
    elif errors:
        print_text(summary, err=True)
    if failure:
        raise fail("the export is incomplete; run the command again later.", exit_code_for_error(failure))


def _fetch_latest_training_jobs(client: Client, config: str, last: int) -> list[_TrainingJob]:
    """Return the latest job of each recent training run on each node that ran it."""
    # A search examines all jobs at once, whereas a list needs a request for each part of the table.
    query = JobSearch(work_type="training", config=config, limit=2 * last)
    table = client.run(client.session.get("/search/jobs", JobTable, query))
    jobs = table.rows
    latest_jobs = {(job.work_id, job.node): job for job in reversed(jobs)}
    items = list(dict.fromkeys(job.work_id for job in jobs))[:last]
    listed_jobs = [
        _TrainingJob(job.job, job.work_id, config, job.node, _describe_job_state(job))
        for job in jobs
        if job.work_id in items and latest_jobs[job.work_id, job.node] is job
    ]
    if len(items) < last and len(jobs) == table.total:
        # The curves of a retained model outlast its job.
        first_grants_ms = {job.work_id: job.granted_at_ms for job in jobs}
        for file in client.artifacts(kind=LOSS_CURVES, config=config, limit=len(jobs) + last).artifacts:
            is_of_listed_item = file.name in first_grants_ms and file.created_at_ms >= first_grants_ms[file.name]
            if file.job and not is_of_listed_item and len(items) < last:
                shadowed_file = file.digest if file.name in items else ""
                items.append(file.name)
                listed_jobs.append(_TrainingJob(file.job, file.name, config, shadowed_file=shadowed_file))
    return listed_jobs


def _describe_job_state(job: JobRow) -> str:
    if job.replaced:
        return "replaced"
    return "runs" if job.status in LIVE_JOB else job.status


def _fetch_reports(
    call: CliContext, jobs: list[_TrainingJob], max_points: int
) -> dict[_TrainingJob, JobLosses | ClientError]:
    """Return the curves of each job, or the error that explains their absence."""

    def fetch_report(client: Client, job: _TrainingJob) -> JobLosses | ClientError:
        try:
            report = _fetch_curves(client, job, max_points)
        except ClientError as error:
            return error
        return replace(report, run=f"{report.run}{job.suffix}")

    return dict(zip(jobs, fetch_concurrently(call, fetch_report, jobs), strict=True))


def _fetch_curves(client: Client, job: _TrainingJob, max_points: int) -> JobLosses:
    # The node has already tried every source, so a retry would only wait for a machine that is down.
    node_url, name = client.session.current_url, job.shadowed_file or job.job
    try:
        with client.session.without_retries():
            return client.job_losses(name, most=max_points)
    except Unreachable:
        return client.job_losses(name, most=max_points)  # The node that was asked has itself failed.
    except ClientError:
        client.session.return_to_node(node_url)  # The next address may be that of the machine that is down.
        raise


def _build_training_losses(job: _TrainingJob, report: JobLosses | ClientError, folder: Path | None) -> TrainingLosses:
    """Summarize a job's curves, and export them if there is a folder."""
    if isinstance(report, ClientError):
        return TrainingLosses(job.work, job.peer, job.state, problem=str(report))
    curves = {name: curve for name, curve in report.curves.items() if curve.steps}
    if not curves:
        return TrainingLosses(report.run, job.peer, job.state, problem=NO_LOSSES)
    file = ""
    if folder is not None:
        path = get_run_directory(folder.expanduser(), job.config, job.work)
        path = path.with_name(path.name + job.suffix)
        path /= f"events.out.tfevents.{report.began_at_ms // 1000}.{id_to_file_name(job.job)}"
        points = _convert_loss_curves_to_points(report)
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(path, event_files.encode_file_header(points[0].at_s) + event_files.encode_points(points))
        except OSError as error:
            raise fail(f"{path} cannot be written: {error.strerror}; choose another directory.", EXIT_USAGE) from error
        file = str(path)
    steps = max(curve.steps[-1] for curve in (report.losses or curves).values())
    losses, scalars = (
        {name: (curve.values[0], curve.values[-1]) for name, curve in group.items() if curve.steps}
        for group in (report.losses, report.scalars)
    )
    return TrainingLosses(report.run, job.peer, job.state, steps, losses, file, scalars=scalars, omitted=report.omitted)


def _convert_loss_curves_to_points(report: JobLosses) -> list[ScalarPoint]:
    """Convert loss curves to points, merging the values that the program reported at the same time and step."""

    def values(name: str, curve: Curve) -> Iterable[tuple[tuple[int, int], str, float]]:
        for seconds, step, value in zip(curve.seconds, curve.steps, curve.values, strict=True):
            yield (seconds, step), name, float("nan") if value is None else value

    samples = sorted(
        (sample for name, curve in report.curves.items() for sample in values(name, curve)),
        key=lambda sample: sample[0],
    )
    return [
        ScalarPoint(step, report.began_at_ms / 1000 + seconds, {name: value for _, name, value in group})
        for (seconds, step), group in groupby(samples, key=lambda sample: sample[0])
    ]


def _format_loss_report(config: str, runs: list[TrainingLosses], folder: Path | None) -> Iterable[Printable]:
    """Yield one row per run and loss, so that no figure is cut off."""
    rows: list[tuple[object, ...]] = []
    unread_runs: dict[str, list[str]] = {}
    for run in runs:
        run_name = run.run
        if run.problem not in ("", NO_LOSSES):
            run_name = derive_training_run_name(config, run.run)
            unread_runs.setdefault(run.problem, []).append(run_name)
        head = (run_name, run.node, "running" if run.state == "runs" else run.state, run.steps)
        rows += [(*head, name, *map(_format_loss, ends)) for name, ends in run.losses.items()]
        if not run.losses:
            rows.append((*head, "unavailable" if run.problem in unread_runs else NO_LOSSES, None, None))
    is_node_needed = len({row[0] for row in rows}) < len(runs)
    yield Table(["run", "node" if is_node_needed else "+node", "state", "steps", "loss", "first", "last"], rows)
    for problem, run_names in unread_runs.items():
        yield from wrap_text(f"{', '.join(run_names)}: {problem}", NOTE_WIDTH, indent="  ").splitlines()
    if newest := next((run for run in runs if run.scalars or run.omitted), None):
        yield ""
        rows = [(newest.run, name, *map(_format_loss, ends)) for name, ends in newest.scalars.items()]
        yield Table(["run", "scalar", "first", "last"], rows)
        yield from wrap_text(newest.omitted, NOTE_WIDTH).splitlines()
    if folder is not None:
        yield f"tensorboard --logdir {folder}"


def _format_loss(value: float | None) -> Quantity:
    return Quantity("nan" if value is None else f"{value:.4g}")

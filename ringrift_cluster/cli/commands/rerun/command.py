"""The options and the report of `jobs rerun`."""

from __future__ import annotations

import os
import shlex
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit

from executors.agent.interactive import trial_gpus
from executors.agent.interactive.trial import OriginalJob, Trial, TrialError
from executors.jobs.project_build import BuildFailed
from executors.jobs.templates import used_parameter_names
from executors.types import Report
from ringrift_cluster.cli.commands.job_actions import JobOrItem
from ringrift_cluster.cli.commands.rerun import code, files, running
from ringrift_cluster.cli.commands.rerun.files import CheckpointChoice
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_INTERRUPTED, EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.hidden_variables import drop_hidden_variables
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.shared_options import Params
from ringrift_cluster.cli.render.format import format_duration, format_key_values
from ringrift_cluster.cli.render.output import emit_bytes, emit_json, print_text
from ringrift_cluster.diagnostics.error_lines import summarize_error
from ringrift_cluster.projects.code_versions import build_excluded_file_hint
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.missing_modules import advise_on_missing_module
from ringrift_cluster.protocol.reruns import RerunSpec


class RerunResult(msgspec.Struct, frozen=True):
    job: str
    #: The job directory, with the logs and outputs.
    folder: str
    argv: tuple[str, ...]
    cwd: str
    env: dict[str, str]
    #: Null for a dry run.
    report: Report | None = None


def rerun_job(
    call: CliContext,
    job_id: JobOrItem,
    code_dir: Annotated[
        Path | None,
        Option("--code", help="The project directory. Default: the one that contains the working directory."),
    ] = None,
    original: Annotated[
        bool, Option("--original", help="Run the job's uploaded code instead of local code.", excludes="--code")
    ] = False,
    param: Params = None,
    input_file: Annotated[list[str] | None, Option("--input", "-i", help="Replace an input, as NAME=PATH.")] = None,
    checkpoint: Annotated[
        CheckpointChoice, Option(help="Start from the same checkpoint as the job, from the latest one, or from none.")
    ] = CheckpointChoice.JOB,
    dry_run: Annotated[
        bool, Option("--dry-run", help="Prepare the files and print the command line without running it.")
    ] = False,
    pdb: Annotated[
        bool,
        Option(
            "--pdb",
            help="Open Python's debugger at an uncaught exception or at breakpoint().",
            excludes="--dry-run --json",
        ),
    ] = False,
    debugger: Annotated[
        str, Option(help="Run the program under this command, such as 'gdb --args'.", excludes="--dry-run --json")
    ] = "",
    folder: Annotated[
        Path | None, Option(help="Directory for the files; its downloads are reused. Default: a new temporary one.")
    ] = None,
) -> None:
    """Run a failed job again on this machine.

    The program gets the job's inputs, parameters, seed, training state and checkpoint, and runs in a copy of the code
    in the working directory. Nothing is recorded in the cluster. The exit code is 1 if the program fails again.
    """
    debugger_argv = _parse_debugger(debugger)
    is_attached = pdb or bool(debugger_argv)
    overrides = parse_name_value_pairs(param, "--param")
    replacements = {
        name: Path(path).expanduser() for name, path in parse_name_value_pairs(input_file, "--input").items()
    }
    spec = call.client.job_rerun_spec(job_id)
    try:
        project = None if original else code.find_local_project(spec, code_dir)
        trial = _prepare_trial(call, spec, project, overrides, replacements, checkpoint, folder)
        result = RerunResult(spec.job.job, str(trial.folder.path), trial.rendered.argv, trial.rendered.cwd, trial.env)
        if dry_run and call.as_json:
            emit_json(result)
        elif dry_run:
            emit_bytes(os.fsencode(running.format_shell_command(trial) + "\n"))
        elif is_attached:
            _debug_program(trial, spec, debugger_argv, post_mortem=pdb)
        else:
            report = running.run_with_live_output(trial, stdout_to_stderr=call.as_json)
            call.emit(
                msgspec.structs.replace(result, report=report),
                lambda _: _format_report(report, trial, spec, project, [*overrides, *replacements]),
            )
            if report.verdict != "completed":
                raise Exit(EXIT_INTERRUPTED if _was_stopped(report) else EXIT_REFUSED)
    except (BadProject, BuildFailed, TrialError, OSError) as error:
        raise fail(f"cannot rerun {spec.job.job}: {error}.", EXIT_USAGE) from error


def _parse_debugger(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise fail(f"invalid --debugger {text!r}: {error}.", EXIT_USAGE) from error


def _prepare_trial(
    call: CliContext,
    spec: RerunSpec,
    project: Project | None,
    overrides: Mapping[str, str],
    replacements: Mapping[str, Path],
    checkpoint_choice: CheckpointChoice,
    folder: Path | None,
) -> Trial:
    """Download and build everything that the program needs. Raises BadProject, BuildFailed, TrialError and OSError."""
    if (
        folder is not None
        and project is not None
        and folder.expanduser().resolve().is_relative_to(project.checkout.resolve())
    ):
        raise fail(f"--folder {folder} is inside the project, which would then upload it; use another one.", EXIT_USAGE)
    input_files = files.select_inputs_to_download(spec, replacements)
    checkpoint = files.select_checkpoint(spec, checkpoint_choice)
    source = f" with the code in {project.checkout}" if project is not None else ""
    print_text(f"rerunning {spec.job.job}{source}", err=True)
    base_dir = (folder or Path(tempfile.mkdtemp(prefix="ringrift-rerun-"))).expanduser().resolve()
    downloads = files.DownloadDirectory(call.client, base_dir / "downloads")
    run_dir = Path(tempfile.mkdtemp(prefix="run-", dir=base_dir))
    inputs = files.fetch_inputs(downloads, input_files, replacements, run_dir)
    template, params = code.prepare_program(spec, project, overrides, inputs, downloads, run_dir)
    known_params = {*params, *used_parameter_names(template), "seed"} - inputs.keys()
    if unknown := overrides.keys() - known_params:
        names = ", ".join(sorted(known_params))
        raise fail(f"invalid --param: the job has no parameter {min(unknown)!r}; its parameters: {names}.", EXIT_USAGE)
    digests = {file.name: file.digest for file in input_files}
    archive = downloads.fetch(checkpoint.digest) if checkpoint is not None else None
    template, item = msgspec.structs.replace(template, env=drop_hidden_variables(template.env)), spec.work
    if item.command:
        command = msgspec.structs.replace(item.command, env=drop_hidden_variables(item.command.env))
        item = msgspec.structs.replace(item, command=command)
    original = OriginalJob(spec.job, item, digests, archive, spec.is_result_optional)
    return Trial(run_dir, template, {**params, **overrides}, inputs, gpus=_choose_gpus(spec), original=original)


def _choose_gpus(spec: RerunSpec) -> tuple[str, ...]:
    """Return this machine's GPUs for the program, and warn about resources that differ from those of the job."""
    needs = spec.job.needs
    gpus = trial_gpus.choose_trial_gpus(needs, trial_gpus.scan_local_gpus()) if needs.gpus else ()
    if shortage := trial_gpus.describe_gpu_shortage(needs, gpus, "this machine"):
        print_text(f"warning: the job {shortage}", err=True)
    if needs.nodes > 1:
        print_text(
            f"warning: the job was rank {spec.job.rank} of a gang of {needs.nodes} nodes. It runs here as rank 0 of "
            "one node, so an error that depends on the other nodes does not occur",
            err=True,
        )
    if spec.job.error_class == "timeout":
        print_text("warning: the job exceeded its time limit, which does not apply here", err=True)
    return gpus


def _debug_program(trial: Trial, spec: RerunSpec, debugger: list[str], *, post_mortem: bool) -> None:
    exit_code = running.run_attached(trial, debugger, post_mortem=post_mortem)
    print_text(f"The program exited with code {exit_code}. Its files are in {trial.folder.path}.")
    print_text(f"To check its result as the cluster would, run `ringrift-node jobs rerun {spec.job.job}`.")
    if exit_code:
        raise Exit(EXIT_REFUSED)


def _was_stopped(report: Report) -> bool:
    return report.verdict == "stopped" or report.error_class == "stopped"


def _format_report(
    report: Report, trial: Trial, spec: RerunSpec, project: Project | None, replaced_names: list[str]
) -> Iterable[str]:
    duration, job = format_duration(round(report.seconds * 1000)), spec.job.job
    yield ""
    if _was_stopped(report):
        yield f"The rerun was stopped after {duration}."
    elif report.verdict == "failed":
        yield f"The rerun failed after {duration}: {summarize_error(report.error)}"
        hint = ""
        if project is not None and spec.template.project:
            hint = build_excluded_file_hint(report.error, project.checkout, trial.folder.path / "tree")
        yield from (hint or advise_on_missing_module(report.error, spec.template)).splitlines()
    else:
        summary = format_key_values(report.counts) or ", ".join(output.path for output in report.outputs[:5])
        yield f"The rerun succeeded in {duration}{f': {summary}' if summary else '.'}"
    yield f"Its logs and outputs are in {trial.folder.path}"
    if report.verdict == "completed":
        if advice := advise_on_missing_module(spec.job.error, spec.template, spec.job.peer):
            yield f"The job lacked a module on {spec.job.peer}. Unless you have done so, {advice}."
        if replaced_names:
            yield f"The cluster does not get your --param and --input values for {', '.join(replaced_names)}."
        yield from _format_next_steps(spec, project)
    elif not _was_stopped(report):
        yield f"Fix the cause and repeat this command, or debug with `ringrift-node jobs rerun {job} --pdb`."


def _format_next_steps(spec: RerunSpec, project: Project | None) -> Iterator[str]:
    commands = []
    if project is not None and spec.template.project:
        commands.append(_format_update_command(spec, project.checkout))
    elif project is not None:
        yield f"The project runs in place, so the nodes need the change in {spec.template.tree}."
    if not spec.no_retry_reason:
        commands.append(f"jobs retry {spec.job.work}")
    yield "Nothing was recorded in the cluster." + (" To continue there, run:" if commands else "")
    for command in commands:
        yield f"  ringrift-node {command}"
    if spec.no_retry_reason:
        yield f"No retry is needed: {spec.no_retry_reason}."


def _format_update_command(spec: RerunSpec, checkout: Path) -> str:
    name = spec.template.project
    words = ["projects", "update"]
    if not Path.cwd().is_relative_to(checkout.resolve()):
        words.append(str(checkout))
    if os.path.realpath(spec.checkouts.get(name) or "/") != os.path.realpath(checkout):
        words += ["--project", name]
    return shlex.join(words)

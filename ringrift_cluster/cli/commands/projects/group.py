"""The `projects` command group, and `projects try`, which runs a job template once outside the queue."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Annotated

import click
import msgspec
from click.exceptions import Exit

from executors.agent.interactive import trial_gpus
from executors.agent.interactive.trial import Trial, TrialError
from executors.jobs.project_build import BuildFailed, point_template_at_built_code
from executors.jobs.templates import (
    BUILT_IN,
    MODEL_TREE,
    PLAYER_TREES,
    find_placeholders_without_value,
    find_template_errors,
)
from executors.storage.file_copies import remove_tree
from executors.text import files as text_files
from executors.types import Progress, Report
from ringrift_cluster.cli.commands.init import print_project_file_schema
from ringrift_cluster.cli.commands.projects.add import register_project
from ringrift_cluster.cli.commands.projects.overview import list_projects, show_project
from ringrift_cluster.cli.commands.projects.update import upload_project_code
from ringrift_cluster.cli.commands.projects.versions import list_code_versions, select_code_version
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs, read_text_argument
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.hidden_variables import drop_hidden_variables
from ringrift_cluster.cli.core.interrupts import catch_termination_signals
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Params
from ringrift_cluster.cli.render.format import escape_to_one_line, format_key_values
from ringrift_cluster.cli.render.output import emit, emit_json, print_text
from ringrift_cluster.cli.render.styles import mark_verbatim
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.controllers.work_defaults import rename_obsolete_params
from ringrift_cluster.projects.code_versions import unpack_and_build
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.model_builds import LocalModelBuilder
from ringrift_cluster.protocol.decoding import decode_written_setting
from ringrift_cluster.protocol.trials import Advanced, Ended, NotTried, Started, Try
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers
from ringrift_cluster.protocol.wire import decode_response
from statemachine.commands.work import AddWork
from statemachine.quantities import SECONDS
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Needs

app = Group(help="Add your code to the cluster, update it and try it. A project is a directory with its stages.")

#: The placeholders that the pipeline fills with input files.
STAGE_INPUTS = frozenset({"model", "init", "a", "b", "data"})


class TemplateDryRunResult(msgspec.Struct, frozen=True):
    """The command and environment that a trial run would use."""

    argv: tuple[str, ...]
    cwd: str
    env: dict[str, str]
    result: tuple[str, ...]


app.command("add")(register_project)
app.command("update")(upload_project_code)
app.command("list")(list_projects)
app.command("show")(show_project)
app.command("versions")(list_code_versions)
app.command("use")(select_code_version)
app.command("schema")(print_project_file_schema)


@app.command("try")
def try_template(
    call: CliContext,
    template: Annotated[
        str,
        Argument(help="The name of a job template in the cluster, or @FILE with a JSON template.", names="template"),
    ],
    param: Params = None,
    input_file: Annotated[list[str] | None, Option("--input", "-i", help="An input file, as NAME=PATH.")] = None,
    config: Annotated[str, Option(help="The config, such as connect-four.")] = "",
    stop_after_s: Annotated[
        float,
        Option(
            "--stop-after",
            help="Stop the program after this many seconds, as the cluster would stop a job.",
            quantity=SECONDS,
            min=0,
        ),
    ] = 0,
    grace_s: Annotated[
        float,
        Option(
            "--grace",
            help="Seconds between SIGTERM and SIGKILL, unless the template sets a grace period.",
            quantity=SECONDS,
            min=0,
        ),
    ] = 60,
    dry_run: Annotated[bool, Option("--dry-run", help="Print the command without running it.")] = False,
    node: Annotated[
        str,
        Option(
            help="Run on this node instead of locally. Input paths refer to that node.", excludes="--dry-run --folder"
        ),
    ] = "",
    folder: Annotated[
        Path | None, Option(help="Working directory. Default: a new temporary directory, kept after a run.")
    ] = None,
) -> None:
    """Run a job template once, outside the queue.

    Prints how the program exited and the results that the cluster would record. A template that needs GPUs gets
    those of the machine that runs it.
    """
    job_template = _load_job_template(template, call)
    params = rename_obsolete_params(job_template, parse_name_value_pairs(param, "--param"))
    input_paths = parse_name_value_pairs(input_file, "--input")
    work = AddWork("trial", "trial", config=config, params=params)
    if node:
        if job_template.project:
            raise fail(
                f"templates of the project {job_template.project} can only be tried locally; omit --node.", EXIT_USAGE
            )
        _refuse_missing_values(template, job_template, work, input_paths)
        template_data = msgspec.json.decode(settings_codec.encode(job_template))
        request = Try(
            msgspec.Raw(msgspec.json.encode(add_units_to_unusual_numbers(template_data, Template))),
            node,
            params,
            input_paths,
            config,
            stop_after_s,
            grace_s,
        )
        _run_template_trial_on_node(request, call)
        return
    inputs = {name: Path(path).expanduser() for name, path in input_paths.items()}
    for name, path in inputs.items():
        if not path.is_file():
            raise fail(f"invalid --input {name}: {path} is not a file.", EXIT_USAGE)
    _refuse_missing_values(template, job_template, work, input_paths)
    needs = job_template.needs or Needs()
    gpus = trial_gpus.choose_trial_gpus(needs, trial_gpus.scan_local_gpus()) if needs.gpus else ()
    if shortage := trial_gpus.describe_gpu_shortage(needs, gpus, "this machine"):
        alternative = "run this command on a GPU node" if job_template.project else "select a GPU node with --node"
        print_text(f"the template {shortage}; to try it as a job would run, {alternative}", err=True)
    work_dir = (folder or Path(tempfile.mkdtemp(prefix="ringrift-try-"))).absolute()
    if dry_run and folder is None:
        click.get_current_context().call_on_close(lambda: remove_tree(work_dir))
    try:
        work_dir.mkdir(parents=True, exist_ok=True)
        if job_template.project:
            job_template = _build_project_and_bind_template(job_template, inputs, work_dir, call)
        trial = Trial(work_dir, job_template, params, inputs, config=config, grace_s=grace_s, gpus=gpus)
    except (BadProject, BuildFailed, TrialError, OSError) as error:
        raise fail(f"cannot run the template {template}: {error}.", EXIT_USAGE) from error
    if dry_run:
        rendered = trial.rendered
        call.emit(TemplateDryRunResult(rendered.argv, rendered.cwd, trial.env, rendered.result), _format_dry_run)
        return
    if not call.as_json:
        sys.stderr.write(f"running in {trial.folder.path} (Ctrl-C stops it as the cluster would)\n")
    try:
        with catch_termination_signals() as interrupted:
            report = trial.run(stop_after_s=stop_after_s, on_progress=_print_progress, interrupted=interrupted)
    except TrialError as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    call.emit(report, lambda result: [*_format_trial_report(result), f"logs         {trial.folder.path}"])
    if report.verdict == "failed":
        raise Exit(EXIT_REFUSED)


def _refuse_missing_values(name: str, template: Template, work: AddWork, inputs: Collection[str]) -> None:
    """Exit with a usage error that names the option for each value that the cluster would give to a job."""
    if find_template_errors(template):
        return  # The trial reports these errors, which no option can fix.
    options = [
        f"-i {placeholder}=FILE" if placeholder in STAGE_INPUTS else f"-p {placeholder}=VALUE"
        for placeholder in find_placeholders_without_value(template, work, inputs)
        if placeholder not in (*BUILT_IN, *PLAYER_TREES, MODEL_TREE)
    ]
    if options:
        raise fail(
            f"the template {name.lstrip('@')} needs values that a job gets from its work item. Add "
            f"`{' '.join(options)}`. Use -i NAME=FILE for a file, such as a model from `ringrift-node models get`, "
            "and -p NAME=VALUE for any other value.",
            EXIT_USAGE,
        )


def _run_template_trial_on_node(request: Try, call: CliContext) -> None:
    """Run a trial on a cluster node, even if the node is behind NAT. Ctrl-C stops the remote program."""
    for event in call.client.try_template(request):
        if call.as_json:
            emit_json(event)
        match event:
            case Started() if not call.as_json:
                sys.stderr.write(f"running on {event.node_id} in {event.folder} (Ctrl-C stops it)\n")
                if event.warning:
                    print_text(event.warning, err=True)
            case Advanced() if not call.as_json:
                _print_progress(event.progress)
            case Ended():
                if not call.as_json:
                    emit(event, False, _format_finished_trial)
                if event.report.verdict == "failed":
                    raise Exit(EXIT_REFUSED)
            case NotTried():
                raise fail(f"{request.node_id} could not run the template: {event.detail}.", EXIT_USAGE)


def _format_finished_trial(ended: Ended) -> Iterable[Printable]:
    for stream, text in (("stdout", ended.stdout), ("stderr", ended.stderr)):
        if text.strip():
            yield f"--- last lines of {stream}"
            yield mark_verbatim(text.rstrip("\n"))
    yield "---"
    yield from _format_trial_report(ended.report)


def _print_progress(progress: Progress) -> None:
    totals = f" of {format_key_values(progress.total)}" if progress.total else ""
    print_text(f"progress {format_key_values(progress.counts)}{totals}", err=True)


def _load_job_template(template: str, call: CliContext) -> Template:
    if not template.startswith("@"):
        stored = decode_response(call.client.setting(f"template/{template}").value, Template)
        return msgspec.structs.replace(stored, env=drop_hidden_variables(stored.env))
    raw = read_text_argument(template).encode()
    try:
        text_files.parse_json(raw.decode())
        decoded = decode_written_setting("template/tried", raw.decode())
    except ValueError as error:
        raise fail(f"invalid template {template.lstrip('@')}: {error}.", EXIT_USAGE) from error
    assert isinstance(decoded, Template)  # Settings under template/ always decode to a Template.
    return decoded


def _build_project_and_bind_template(
    template: Template, inputs: Mapping[str, Path], work_dir: Path, call: CliContext
) -> Template:
    """Download and build the project's selected code version, and return the template bound to it.

    Raises BadProject and BuildFailed.
    """
    project = call.client.setting(f"project/{template.project}")
    versions = decode_response(project.value, ProjectVersions)
    version = versions.find(versions.selected)
    assert version is not None  # The cluster rejects a project setting whose selected version is missing.
    tree = work_dir / template.project
    with tempfile.TemporaryDirectory(prefix="ringrift-code-") as folder:
        call.client.download(version.digest, archive := Path(folder, "project.tar.gz"))
        unpack_and_build(archive, version, tree, template.defaults.get("python", ""))
    template = LocalModelBuilder(version, tree).add_model_trees(template, inputs)
    return point_template_at_built_code(template, version, tree)


def _format_dry_run(run: TemplateDryRunResult) -> Iterable[Printable]:
    yield mark_verbatim(f"argv   {msgspec.json.encode(run.argv).decode()}")
    yield f"cwd    {run.cwd}"
    if run.result:
        yield mark_verbatim(f"result {msgspec.json.encode(run.result).decode()}")
    yield from (mark_verbatim(escape_to_one_line(f"env    {name}={value}")) for name, value in run.env.items())


def _format_trial_report(report: Report) -> Iterable[Printable]:
    yield mark_verbatim(f"program      {' '.join(report.argv)}")
    yield f"ended        by {report.ended_by}, exit code {report.exit_code}, after {report.seconds:g} s"
    if report.stop_seconds:
        yield f"stopped      {report.stop_seconds:g} s after the stop request"
    if report.progress:
        yield f"progress     {format_key_values(report.progress.counts)}"
    if report.verdict == "failed":
        yield f"verdict      failed ({report.error_class}): {report.error}"
        return
    yield f"verdict      {report.verdict}"
    yield f"counts       {format_key_values(report.counts) or '-'}"
    if report.metrics:
        yield f"metrics      {format_key_values(report.metrics)}"
    if report.outputs:
        yield Table.from_objects(report.outputs, "output=path kind size=size_bytes:bytes counts")

"""The command `workload try`: runs a template once, outside the queue."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit

from executors.agent.interactive.trial import Trial, TrialError
from executors.jobs.project_build import in_tree
from executors.text import files as text_files
from executors.types import Progress, Report
from ringrift_cluster.cli.commands.workload.adopt import adopt
from ringrift_cluster.cli.commands.workload.update import update
from ringrift_cluster.cli.commands.workload.versions import use, versions
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliCall, Params, fail, name_and_value, read_text
from ringrift_cluster.cli.core.interrupts import interrupts
from ringrift_cluster.cli.render.format import pairs
from ringrift_cluster.cli.render.output import emit, emit_json, print_text
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.controllers.work_defaults import renamed
from ringrift_cluster.projects.code_versions import make
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.protocol.decoding import decode_setting
from ringrift_cluster.protocol.trials import Advanced, Ended, NotTried, Started, Try
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template

app = Group(help="Programs and the templates that start them.")


class DryRun(msgspec.Struct, frozen=True):
    """What would be started."""

    argv: tuple[str, ...]
    cwd: str
    env: dict[str, str]
    result: tuple[str, ...]


app.command("adopt")(adopt)
app.command("update")(update)
app.command("versions")(versions)
app.command("use")(use)


@app.command("try")
def try_template(
    call: CliCall,
    template: Annotated[
        str, Argument(help="A template of the cluster by its name, or @FILE with its JSON.", names="template")
    ],
    param: Params = None,
    input_file: Annotated[list[str] | None, Option("--input", "-i", help="name=path of an input file.")] = None,
    config: Annotated[str, Option(help="Game config, such as hex8_2p.")] = "",
    stop_after: Annotated[float, Option(help="End it after so many seconds, as the cluster would.", min=0)] = 0,
    grace: Annotated[float, Option(help="Seconds from SIGTERM to SIGKILL when the template has none.", min=0)] = 60,
    dry_run: Annotated[bool, Option("--dry-run", help="Print the command that would be started.")] = False,
    node: Annotated[str, Option(help="Run it on this node instead; inputs are files there.")] = "",
    folder: Annotated[Path | None, Option(help="Work here; else in a new directory, which is kept.")] = None,
) -> None:
    """Run a template once, outside the queue. Prints how it ended and what would count."""
    wanted = _template(template, call)
    params = renamed(wanted, dict(name_and_value(text, "--param") for text in param or ()))
    given = dict(name_and_value(text, "--input") for text in input_file or ())
    if node:
        if wanted.project:
            raise fail(f"the project {wanted.project} is tried on this machine; leave out --node.", EXIT_USAGE)
        if dry_run or folder is not None:
            raise fail("--dry-run and --folder are for a trial here, without --node.", EXIT_USAGE)
        wish = Try(msgspec.Raw(settings_codec.encode(wanted).encode()), node, params, given, config, stop_after, grace)
        _try_on_node(wish, call)
        return
    inputs = {name: Path(path).expanduser() for name, path in given.items()}
    for name, path in inputs.items():
        if not path.is_file():
            raise fail(f"--input {name}: {path} is no file.", EXIT_USAGE)
    place = (folder or Path(tempfile.mkdtemp(prefix="ringrift-try-"))).absolute()
    try:
        place.mkdir(parents=True, exist_ok=True)
        if wanted.project:
            wanted = _with_files(wanted, place, call)
        trial = Trial(place, wanted, params, inputs, config=config, grace_s=grace)
    except (BadProject, TrialError, OSError) as error:
        raise fail(f"the template {template}: {error}.", EXIT_USAGE) from error
    if dry_run:
        made = trial.rendered
        call.emit(DryRun(made.argv, made.cwd, trial.env, made.result), _dry_run_lines)
        return
    if not call.as_json:
        sys.stderr.write(f"running in {trial.folder.path} (Ctrl-C stops it as the cluster would)\n")
    try:
        with interrupts() as interrupted:
            report = trial.run(stop_after_s=stop_after, on_progress=_print_progress, interrupted=interrupted)
    except TrialError as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    call.emit(report, lambda said: [*_report_lines(said), f"logs         {trial.folder.path}"])
    if report.verdict == "failed":
        raise Exit(EXIT_REFUSED)


def _try_on_node(wish: Try, call: CliCall) -> None:
    """Run it on a node of the cluster, also one behind NAT. Ctrl-C stops it there."""
    with call.connect() as client:
        for seen in client.try_template(wish):
            if call.as_json:
                emit_json(seen)
            match seen:
                case Started() if not call.as_json:
                    sys.stderr.write(f"running on {seen.node_id} in {seen.folder} (Ctrl-C stops it)\n")
                case Advanced() if not call.as_json:
                    _print_progress(seen.progress)
                case Ended():
                    if not call.as_json:
                        emit(seen, False, _ended_lines)
                    if seen.report.verdict == "failed":
                        raise Exit(EXIT_REFUSED)
                case NotTried():
                    raise fail(f"{wish.node_id} could not try it: {seen.detail}.", EXIT_USAGE)


def _ended_lines(ended: Ended) -> Iterable[Printable]:
    for stream, text in (("stdout", ended.stdout), ("stderr", ended.stderr)):
        if text.strip():
            yield f"--- {stream}, its end"
            yield text.rstrip("\n")
    yield "---"
    yield from _report_lines(ended.report)


def _print_progress(progress: Progress) -> None:
    aims = f" of {pairs(progress.total)}" if progress.total else ""
    print_text(f"progress {pairs(progress.counts)}{aims}", err=True)


def _template(template: str, call: CliCall) -> Template:
    if template.startswith("@"):
        raw = read_text(template).encode()
    else:
        with call.connect() as client:
            raw = bytes(client.setting(f"template/{template}").value)
    try:
        text_files.parse_json(raw.decode())
        decoded = decode_setting("template/tried", raw.decode())
    except ValueError as error:
        raise fail(f"the template {template.lstrip('@')}: {error}.", EXIT_USAGE) from error
    assert isinstance(decoded, Template)  # the group says so
    return decoded


def _with_files(template: Template, place: Path, call: CliCall) -> Template:
    """The template in the selected version of its project, which is fetched and built. Raises BadProject."""
    with call.connect() as client:
        project = client.setting(f"project/{template.project}")
        versions = msgspec.json.decode(project.value, type=ProjectVersions)
        version = versions.find(versions.selected)
        assert version is not None  # or the setting would have been refused
        client.download(version.digest, place / "project.tar.gz")
    make(place / "project.tar.gz", version, place / template.project)
    return in_tree(template, version, place / template.project)


def _dry_run_lines(run: DryRun) -> Iterable[Printable]:
    yield f"argv   {msgspec.json.encode(run.argv).decode()}"
    yield f"cwd    {run.cwd}"
    if run.result:
        yield f"result {msgspec.json.encode(run.result).decode()}"
    yield Table(["variable", "value"], run.env.items())


def _report_lines(report: Report) -> Iterable[Printable]:
    yield f"program      {' '.join(report.argv)}"
    yield f"ended        by {report.ended_by}, exit code {report.exit_code}, after {report.seconds:g} s"
    if report.stop_seconds:
        yield f"stopped      {report.stop_seconds:g} s after it was told to"
    if report.progress:
        yield f"progress     {pairs(report.progress.counts)}"
    if report.verdict == "failed":
        yield f"verdict      failed ({report.error_class}): {report.error}"
        return
    yield f"verdict      {report.verdict}"
    yield f"counts       {pairs(report.counts) or '-'}"
    if report.metrics:
        yield f"metrics      {pairs(report.metrics)}"
    if report.outputs:
        yield Table.of(report.outputs, "output=path kind size=size_bytes:bytes counts")

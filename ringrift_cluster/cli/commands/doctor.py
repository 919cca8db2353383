"""The command `doctor`: check this machine or a node of the cluster."""

from __future__ import annotations

import os
import shutil
import signal
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_INTERRUPTED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.option_rules import list_given_parameters
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.output import get_output_width, print_text
from ringrift_cluster.cli.render.styles import join_styled, style_state
from ringrift_cluster.cli.render.table import wrap_text
from ringrift_cluster.client import ClientError
from ringrift_cluster.protocol.doctor import CheckStatus, DoctorCheck, DoctorReport
from statemachine.conditions import Condition, Severity

#: Not 1, which means that the cluster refused the request.
EXIT_CHECK_FAILED = 6
EXIT_NOT_TESTED = 7


def run_diagnostic_checks(
    call: CliContext,
    node: Annotated[
        str | None,
        Argument(
            help="A node or SSH host. Default: this machine.",
            names="node",
            excludes="--config-file --data-dir --cluster --python --gpus --test-gpus",
        ),
    ] = None,
    config: Annotated[
        Path | None, Option("--config-file", help="Node configuration file, as for `serve` (local check only).")
    ] = None,
    data_dir: Annotated[Path | None, Option(help="Data directory, as for `serve` (local check only).")] = None,
    cluster: Annotated[str | None, Option(help="Voter addresses, as for `serve` (local check only).")] = None,
    python: Annotated[str | None, Option(help="Python interpreter to test, with its torch (local check only).")] = None,
    gpus: Annotated[str | None, Option(help="GPUs to check, as for `serve` (local check only).")] = None,
    test_gpus: Annotated[
        bool,
        Option(
            "--test-gpus",
            help="Instead of the checks, run self-play, training and evaluation on each GPU of this machine, compare "
            "the results with the CPU's, and print a report for a bug. Takes a few minutes.",
            excludes="--data-dir --cluster --python",
        ),
    ] = False,
) -> None:
    """Diagnose this machine or a node, and suggest fixes.

    Checks the interpreter, job startup, GPUs, disk, clock and connections to the voters. Without NODE, the checks run
    in this process, no node needs to be running, and the cluster that --api names, or that `fleet create` has saved, is
    checked too.

    The exit code is 0 if no check failed (there may be warnings), and 6 otherwise. With --test-gpus, it is 7 if nothing
    failed but a GPU could not be tested, or there is none.
    """
    if test_gpus:
        _test_local_gpus(call, config, gpus)
        return
    call.refuse_missing_home()
    if node is None:
        report = _run_local_diagnostics(config, {"data_dir": data_dir, "cluster": cluster, "gpus": gpus}, python)
        if config is None and cluster is None and (saved_cluster := call.saved_cluster):
            from ringrift_cluster.cli.commands.doctor_saved_cluster import check_saved_cluster

            checks = [*report.checks, DoctorCheck.from_condition(check_saved_cluster(call, saved_cluster))]
            report = DoctorReport.from_checks(report.node_id, checks)
        elif list_given_parameters() & {"--api", "--token-file"}:
            check = DoctorCheck.from_condition(_check_named_cluster(call))
            report = DoctorReport.from_checks(report.node_id, [*report.checks, check])
    else:
        report = call.client.doctor(node)
    call.emit(report, _format_doctor_report)
    if not report.healthy:
        raise Exit(EXIT_CHECK_FAILED)


def _check_named_cluster(call: CliContext) -> Condition:
    with call.connect(retry_s=0) as client:
        try:
            client.status()
        except ClientError as error:
            remedy = "start the node, or correct --api and the token"
            return Condition("cluster", call.describe_client_error(error), remedy, severity=Severity.FAILED)
        return Condition("cluster", f"{client.session.current_url} responds", severity=Severity.OK)


def _test_local_gpus(call: CliContext, file: Path | None, gpus: str | None) -> None:
    import asyncio

    from ringrift_cluster.cli.render.gpu_test import format_gpu_test_report
    from ringrift_cluster.config.settings_loader import load_node_settings
    from ringrift_cluster.node.doctor.gpu_report import Verdict
    from ringrift_cluster.node.doctor.gpu_test import run_gpu_test

    settings = load_node_settings({"gpus": gpus}, file)
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        test = loop.create_task(run_gpu_test(settings, lambda text: print_text(f"{text}...", err=True)))
        # Cancellation stops the test's process and deletes its files.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, test.cancel)
        try:
            report = loop.run_until_complete(test)
        except asyncio.CancelledError:
            raise Exit(EXIT_INTERRUPTED) from None
        except OSError as error:
            message = f"The GPU test cannot write its temporary files: {error}; set TMPDIR to a writable directory."
            raise fail(message, EXIT_NOT_TESTED) from error
    call.emit(report, format_gpu_test_report)
    if report.verdict is not Verdict.PASSED:
        raise Exit(EXIT_CHECK_FAILED if report.verdict is Verdict.FAILED else EXIT_NOT_TESTED)


def _run_local_diagnostics(file: Path | None, flags: dict[str, object], python: str | None) -> DoctorReport:
    import asyncio

    from ringrift_cluster.node.doctor.reports import run_local_machine_diagnostics
    from ringrift_cluster.security.tls import TlsError

    interpreter = "" if python is None else shutil.which(os.path.expanduser(python))  # noqa: PTH111
    if interpreter is None:
        raise fail(f"--python {python!r} is not an executable file; use a path such as .venv/bin/python.", EXIT_USAGE)
    try:
        return asyncio.run(
            run_local_machine_diagnostics(flags, file, interpreter and str(Path(interpreter).absolute()))
        )
    except TlsError as error:
        raise fail(str(error), EXIT_USAGE) from error


def _format_doctor_report(report: DoctorReport) -> Iterable[str]:
    indent = " " * len(f"{'':<8} {'':<12} ")
    width = get_output_width(sys.stdout) - len(indent)
    for check in report.checks:
        status = check.status.upper() if check.status is CheckStatus.FAILED else check.status
        lines = wrap_text(check.detail, width).split("\n")
        if check.fix:
            lines += wrap_text(f"fix: {check.fix}", width).split("\n")
        yield join_styled(style_state(f"{status:<8}"), f" {check.name:<12} ", f"\n{indent}".join(lines))
    statuses = [check.status for check in report.checks]
    failures, warnings = statuses.count(CheckStatus.FAILED), statuses.count(CheckStatus.WARNING)
    yield f"{report.node_id}: {failures} failed, {warnings} with a warning"

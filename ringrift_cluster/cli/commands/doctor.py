"""The command `doctor`: check this machine or a node of the cluster."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.context import EXIT_USAGE, CliContext, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.protocol.doctor import CheckStatus, DoctorReport

#: Not 1, which means that the cluster refused the request.
EXIT_CHECK_FAILED = 6


def run_diagnostic_checks(
    call: CliContext,
    node: Annotated[str | None, Argument(help="A node or SSH host. Default: this machine.", names="node")] = None,
    config: Annotated[
        Path | None, Option("--config-file", help="Node configuration file, as for `serve` (local check only).")
    ] = None,
    data_dir: Annotated[Path | None, Option(help="Data directory, as for `serve` (local check only).")] = None,
    cluster: Annotated[str | None, Option(help="Voter addresses, as for `serve` (local check only).")] = None,
    python: Annotated[str | None, Option(help="Python interpreter to test, with its torch (local check only).")] = None,
) -> None:
    """Diagnose this machine or a node, and suggest fixes.

    Checks the interpreter, job startup, GPUs, disk, clock and connections to the voters. Without NODE, the checks run
    in this process, and no node needs to be running.

    The exit code is 0 if no check failed (there may be warnings), and 6 otherwise.
    """
    if node is None:
        report = _run_local_diagnostics(config, {"data_dir": data_dir, "cluster": cluster}, python)
    elif any(option is not None for option in (config, data_dir, cluster, python)):
        raise fail(
            "--config-file, --data-dir, --cluster and --python apply to this machine; omit them or NODE.", EXIT_USAGE
        )
    else:
        report = call.client.doctor(node)
    call.emit(report, _format_doctor_report)
    if not report.healthy:
        raise Exit(EXIT_CHECK_FAILED)


def _run_local_diagnostics(file: Path | None, flags: dict[str, object], python: str | None) -> DoctorReport:
    import asyncio

    from ringrift_cluster.config.members import SettingsError
    from ringrift_cluster.node.doctor.reports import run_local_machine_diagnostics
    from ringrift_cluster.security.tls import TlsError

    interpreter = "" if python is None else shutil.which(os.path.expanduser(python))  # noqa: PTH111
    if interpreter is None:
        raise fail(f"--python {python!r} is not an executable file; use a path such as .venv/bin/python.", EXIT_USAGE)
    try:
        return asyncio.run(
            run_local_machine_diagnostics(flags, file, interpreter and str(Path(interpreter).absolute()))
        )
    except (SettingsError, TlsError) as error:
        raise fail(str(error), EXIT_USAGE) from error


def _format_doctor_report(report: DoctorReport) -> Iterable[str]:
    for check in report.checks:
        status = check.status.upper() if check.status is CheckStatus.FAILED else check.status
        yield f"{status:<8} {check.name:<12} {check.detail}"
        if check.fix:
            yield f"{'':<21} fix: {check.fix}"
    statuses = [check.status for check in report.checks]
    failures, warnings = statuses.count(CheckStatus.FAILED), statuses.count(CheckStatus.WARNING)
    yield f"{report.node_id}: {failures} failed, {warnings} with a warning"

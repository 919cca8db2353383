"""The command `doctor`: check this machine or a node of the cluster."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliCall, fail
from ringrift_cluster.protocol.doctor import CheckStatus, DoctorReport

#: Not 1, which means that the cluster refused the request.
EXIT_CHECK_FAILED = 6


def doctor(
    call: CliCall,
    node: Annotated[str | None, Argument(help="A node or SSH host; without it, this machine.", names="node")] = None,
    config: Annotated[
        Path | None, Option("--config-file", help="This machine: the settings file, as for `serve`.")
    ] = None,
    data_dir: Annotated[Path | None, Option(help="This machine: the data directory, as for `serve`.")] = None,
    cluster: Annotated[str | None, Option(help="This machine: the voters, as for `serve`.")] = None,
    python: Annotated[str | None, Option(help="This machine: test this interpreter and its torch.")] = None,
) -> None:
    """Check the interpreter, job start, GPUs, disk, clock and connections to the voters, and show how to fix failures.

    Without NODE the checks run in this process, and no node needs to be running.
    Exit code 0: no check failed (there may be warnings). 6: a check failed.
    """
    if node is None:
        report = _examine_machine(config, {"data_dir": data_dir, "cluster": cluster}, python)
    elif any(option is not None for option in (config, data_dir, cluster, python)):
        raise fail(
            "--config-file, --data-dir, --cluster and --python apply to this machine; omit them or NODE.", EXIT_USAGE
        )
    else:
        report = call.client.doctor(node)
    call.emit(report, _lines)
    if not report.healthy:
        raise Exit(EXIT_CHECK_FAILED)


def _examine_machine(file: Path | None, flags: dict[str, object], python: str | None) -> DoctorReport:
    import asyncio

    from ringrift_cluster.config.members import SettingsError
    from ringrift_cluster.node.doctor.reports import examine_machine
    from ringrift_cluster.security.tls import TlsError

    interpreter = "" if python is None else shutil.which(os.path.expanduser(python))  # noqa: PTH111
    if interpreter is None:
        raise fail(f"--python {python!r} is not an executable file; name one such as .venv/bin/python.", EXIT_USAGE)
    try:
        return asyncio.run(examine_machine(flags, file, interpreter and str(Path(interpreter).absolute())))
    except (SettingsError, TlsError) as error:
        raise fail(str(error), EXIT_USAGE) from error


def _lines(report: DoctorReport) -> Iterable[str]:
    for check in report.checks:
        status = check.status.upper() if check.status is CheckStatus.FAILED else check.status
        yield f"{status:<8} {check.name:<12} {check.detail}"
        if check.fix:
            yield f"{'':<21} fix: {check.fix}"
    statuses = [check.status for check in report.checks]
    failures, warnings = statuses.count(CheckStatus.FAILED), statuses.count(CheckStatus.WARNING)
    yield f"{report.node_id}: {failures} failed, {warnings} with a warning"

"""The `run` command, which runs a command on the cluster as if it ran in this terminal."""

from __future__ import annotations

import fcntl
import os
import stat
import sys
import termios
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit
from msgspec import UNSET
from msgspec.structs import replace

from executors.pacing import PollTimer
from executors.text.plurals import format_count
from executors.text.units import format_readable_duration
from ringrift_cluster.cli.commands.run_output import CommandOutput
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs
from ringrift_cluster.cli.core.command import Command
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.exit_codes import EXIT_INTERRUPTED, EXIT_TIMED_OUT, EXIT_USAGE, fail
from ringrift_cluster.cli.core.interrupts import catch_termination_signals
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.project_arguments import resolve_project_name
from ringrift_cluster.cli.core.work_names import replace_ids_with_names
from ringrift_cluster.cli.render.output import emit_json, print_notice
from ringrift_cluster.client import Client, ClientError, OutcomeUnknown, Unavailable, Unreachable
from ringrift_cluster.protocol.command_runs import CommandStatus, NewCommand, QueuedCommand
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers, list_unit_fields
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.quantities import TIME_LIMIT_IN_SECONDS
from statemachine.schema.work import OPEN_WORK, URGENT_COMMAND_PRIORITY, WorkStatus
from statemachine.types import Needs

#: The cluster did not run the command to its end, or its outcome or output is unknown. `docker run` uses the same code.
EXIT_NOT_RUN = 125
#: The longest pause between two status requests, before and after the end of the command's output.
MAX_POLL_PAUSE_S, MAX_FINAL_PAUSE_S = 0.2, 0.025
#: How long a command waits before the reason is printed, and the minimum interval between two reasons.
FIRST_NOTICE_S, NOTICE_INTERVAL_S = 2.0, 10.0


def run_command(
    call: CliContext,
    command: Annotated[list[str], Argument(help="The program and its arguments, after `--`.", metavar="-- COMMAND...")],
    project: Annotated[
        str,
        Option(help="Run in the uploaded code and the environment of this project: a name or a path.", names="project"),
    ] = "",
    node: Annotated[str, Option(help="Run on this node. Default: any node that fits.", names="node")] = "",
    gpus: Annotated[int | None, Option(help="Number of GPUs. Default: none.", min=0, max=16)] = None,
    needs: Annotated[str, Option(help="Other requirements, such as cpu_slots=4,ram_bytes=8GiB,labels=fast.")] = "",
    timeout: Annotated[
        str | None,
        Option(help="Stop the command after it has run this long, such as 90s or 8h. Default: 7 days per job."),
    ] = None,
    env: Annotated[
        list[str] | None,
        Option("--env", "-e", help="An environment variable: NAME=VALUE, or NAME for its value here. Can be repeated."),
    ] = None,
    detach: Annotated[bool, Option("--detach", "-d", help="Print the ID and return without waiting.")] = False,
    priority: Annotated[
        int | None,
        Option(
            help="By default, a single command gets the next free slot, and the rest of a batch has priority 50.",
            min=0,
            max=URGENT_COMMAND_PRIORITY,
        ),
    ] = None,
    work_id: Annotated[
        str, Option("--id", help="ID of the work item. Repeating the command with this ID does not run it again.")
    ] = "",
) -> None:
    """Run a command on the cluster and stream its output.

    The arguments are passed exactly, without a shell. The command is never repeated, and Ctrl-C cancels it.

    The exit code is that of the command, except for 2 (invalid options), 124 (timeout), 125 (the cluster did not run
    the command to its end), 126 or 127 (the program cannot be started), and 130 (cancelled with Ctrl-C).
    """
    request = NewCommand(
        argv=tuple(command),
        work_id=work_id or f"run-{os.urandom(5).hex()}",
        project=project,
        env=parse_name_value_pairs(map(_add_value_from_environment, env or ()), "--env"),
        needs=_combine_requirements(needs, node, gpus),
        timeout_seconds=UNSET
        if timeout is None
        else parse_duration_seconds(timeout, "--timeout", TIME_LIMIT_IN_SECONDS),
        priority=_choose_requested_priority(priority),
    )
    _validate_request(request)
    _print_limits(request)
    _check_standard_input()
    request = add_units_to_unusual_numbers(request, NewCommand)
    client = call.client
    if detach:
        call.emit(
            _queue_command(client, replace(request, project=resolve_project_name(client, project))),
            _format_detached_command,
        )
        return
    try:
        exit_code = _run_attached(call, client, replace(request, project=resolve_project_name(client, project)))
    except ClientError as error:
        raise fail(call.describe_client_error(error), EXIT_NOT_RUN) from error
    raise Exit(exit_code)


# Everything after the program's name belongs to the program, even without `--`.
app = Command("run", run_command, context_settings={"allow_interspersed_args": False})


def _add_value_from_environment(text: str) -> str:
    """Complete `NAME` to `NAME=VALUE`, so that a key need not appear in the arguments or in the shell's history."""
    if "=" in text:
        return text
    if text not in os.environ:
        raise fail(f"--env {text!r} is not set in this shell; export it, or write NAME=VALUE.", EXIT_USAGE)
    return f"{text}={os.environ[text]}"


def _choose_requested_priority(option: int | None) -> int:
    """Return the priority of the request. An explicit priority stays below the value that the cluster may lower."""
    return URGENT_COMMAND_PRIORITY if option is None else min(option, URGENT_COMMAND_PRIORITY - 1)


def _combine_requirements(text: str, node: str, gpus: int | None) -> Needs:
    needs = Needs()
    if text:
        from ringrift_cluster.cli.commands.work import parse_resource_needs  # Its module is slow to import.

        needs = parse_resource_needs(text) or needs
    if gpus is not None and needs.gpus not in (0, gpus):
        raise fail(f"--gpus {gpus} contradicts gpus={needs.gpus} in --needs; use only one of them.", EXIT_USAGE)
    if node and needs.peers:
        raise fail("--node cannot be combined with a list of nodes in --needs; use only one of them.", EXIT_USAGE)
    if needs.nodes > 1:
        raise fail(f"a command runs on one node, but --needs has nodes={needs.nodes}; omit it.", EXIT_USAGE)
    return replace(needs, gpus=gpus or needs.gpus, peers=(node,) if node else needs.peers)


def _print_limits(request: NewCommand) -> None:
    timeout_s = request.timeout_seconds
    limits = [] if timeout_s is UNSET else [f"timeout: {format_readable_duration(timeout_s * 1000)}"]
    limits += (entry.describe() for entry in list_unit_fields(request.needs, Needs))
    if limits:
        print_notice(", ".join(limits))


def _check_standard_input() -> None:
    """Exit if standard input has data for the command, which would run without that data."""
    if not _has_unread_standard_input():
        return
    problem = (
        "the command cannot receive this standard input. Pass a script as an argument, such as "
        'python -c "$(cat script.py)", or add < /dev/null if the input is not meant for the command.'
    )
    if _is_standard_input_redirected():
        raise fail(problem, EXIT_USAGE)
    # Inherited input belongs to the caller's `while read` loop, unless the caller is a wrapper such as sudo.
    print_notice(f"warning: {problem}")


def _is_standard_input_redirected() -> bool:
    """Return whether standard input is known to differ from that of the parent process."""
    try:
        return not os.path.samestat(os.fstat(sys.stdin.fileno()), Path(f"/proc/{os.getppid()}/fd/0").stat())
    except OSError:
        return False


def _has_unread_standard_input() -> bool:
    """Return whether standard input is a file or a pipe with data that has not been read.

    The check neither waits nor reads, because the data may belong to a `while read` loop of the calling script.
    """
    if sys.stdin is None:
        return False
    try:
        descriptor = sys.stdin.fileno()
        file_status = os.fstat(descriptor)
        if stat.S_ISREG(file_status.st_mode):
            return file_status.st_size > os.lseek(descriptor, 0, os.SEEK_CUR)
        if stat.S_ISFIFO(file_status.st_mode):
            unread_count = fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4))
            return int.from_bytes(unread_count, sys.byteorder) > 0
    except OSError, ValueError:  # Standard input is closed, or has no descriptor.
        return False
    return False


def _validate_request(request: NewCommand) -> None:
    try:
        msgspec.json.decode(msgspec.json.encode(request), type=NewCommand)
    except UnicodeEncodeError as error:
        # The value of a variable may be a secret.
        names = [name for name, value in request.env.items() if value == error.object]
        subject = f"the value of {names[0]!r}" if names else repr(error.object)
        raise fail(f"{subject} is not valid UTF-8.", EXIT_USAGE) from error
    except msgspec.ValidationError as error:
        from ringrift_cluster.protocol.decoding import describe_error  # A valid command need not load this module.

        raise fail(f"invalid command: {describe_error(error, NewCommand, root='')}.", EXIT_USAGE) from error


def _queue_command(client: Client, request: NewCommand) -> QueuedCommand:
    queued = client.run_command(request)
    if not queued.keeps_results:
        print_notice(
            f"the cluster keeps no files of {queued.work_id}, because its feature level is below {COMMAND_RESULTS}; "
            "finish the upgrade, or use `ringrift-node work add --each`"
        )
    return queued


def _format_detached_command(queued: QueuedCommand) -> Iterable[str]:
    """Yield only the ID, so that a script can capture it."""
    state = "already exists" if queued.repeat else "is queued"
    print_notice(f"the command {state}; follow it with `ringrift-node logs -f {queued.work_id}`")
    yield queued.work_id


def _run_attached(call: CliContext, client: Client, request: NewCommand) -> int:
    """Queue a command, print its output until it has finished, and return the exit code. Raises ClientError."""
    work_id = request.work_id or ""
    # A signal during the first request must not leave a queued command behind, so it is handled afterwards.
    with catch_termination_signals() as is_interrupted:
        try:
            queued = _queue_command(client, request)
        except OutcomeUnknown:
            print_notice(f"the command may be queued; repeat it with `--id {work_id}`, which cannot run it twice")
            raise
        output = CommandOutput(call, is_result=queued.keeps_results)
        if queued.repeat and client.command_status(work_id).finished:
            print_notice(f"{work_id} has already finished and is not run again")

        def should_cancel() -> bool:
            return is_interrupted() or output.is_pipe_closed

        status = _follow_command(client, work_id, output, should_cancel)
        if status is None:
            _cancel_command(client, work_id)
    if status is None:
        if output.is_pipe_closed:
            raise BrokenPipeError
        print_notice(f"cancelled {work_id}")
        # Show what the program prints while it stops. A second Ctrl-C ends this wait.
        status = _follow_command(client, work_id, output, lambda: output.is_pipe_closed)
        output.wait_for_end(has_exited=False)
        if call.as_json:
            emit_json(status)
        if status is not None:
            _print_results(status)
        return EXIT_INTERRUPTED
    is_output_complete = output.wait_for_end(has_exited=_has_program_exited(status))
    if output.is_pipe_closed:
        raise BrokenPipeError
    if call.as_json:
        emit_json(status)
    if request.project and status.error:
        _print_advice_on_missing_module(status, request.project)
    _print_results(status)
    return _report_outcome(status, is_output_complete)


def _print_results(status: CommandStatus) -> None:
    if status.omitted:
        print_notice(f"the results of {status.work_id} omit {status.omitted}")
    if status.file_count:
        rounded_ms = round(status.expires_in_ms / 60_000) * 60_000 or status.expires_in_ms
        expiry = f" for {format_readable_duration(rounded_ms)}" if rounded_ms else ""
        print_notice(
            f"the cluster keeps {format_count(status.file_count, 'file')} of this command{expiry}; "
            f"download with `ringrift-node work get {status.work_id}`"
        )


def _print_advice_on_missing_module(status: CommandStatus, project: str) -> None:
    # A successful command need not load these modules.
    from ringrift_cluster.projects.missing_modules import advise_on_missing_module
    from statemachine.settings.templates import Template

    if advice := advise_on_missing_module(status.error, Template(argv=status.argv, project=project), status.node):
        print_notice(advice)


def _follow_command(
    client: Client, work_id: str, output: CommandOutput, should_stop: Callable[[], bool]
) -> CommandStatus | None:
    """Return the status of a command when it has finished, or None as soon as `should_stop` returns True."""
    notice_due_s, last_reason = time.monotonic() + FIRST_NOTICE_S, ""
    timer = PollTimer(MAX_POLL_PAUSE_S)
    while not should_stop():
        try:
            status = client.command_status(work_id)
        except Unreachable, Unavailable:
            reason = "the cluster does not respond; a command that has started keeps running"
        else:
            if status.job:
                output.start(status.job)
            if status.finished:
                return status
            reason = _describe_wait(status, output)
        if reason and reason != last_reason and time.monotonic() >= notice_due_s:
            print_notice(f"{work_id} is waiting: {replace_ids_with_names(client, reason)}")
            notice_due_s, last_reason = time.monotonic() + NOTICE_INTERVAL_S, reason
        # The API has no request that waits for a status change, but the end of the output announces the last one.
        pause_s = timer.compute_pause_s()
        time.sleep(min(pause_s, MAX_FINAL_PAUSE_S))
        output.stream_ended.wait(max(pause_s - MAX_FINAL_PAUSE_S, 0))
    return None


def _describe_wait(status: CommandStatus, output: CommandOutput) -> str:
    if status.status in OPEN_WORK and not status.job:
        return status.why.sentence
    return f"its output cannot be read from {status.node}: {output.error}" if output.error else ""


def _cancel_command(client: Client, work_id: str) -> None:
    try:
        client.work_cancel(work_id, "`run` was interrupted")
    except ClientError as error:
        if error.code != "illegal_transition":  # That code means that the command has just finished.
            print_notice(f"{work_id} may still be running; cancel it with `ringrift-node jobs cancel {work_id}`")
            raise


def _has_program_exited(status: CommandStatus) -> bool:
    """Return whether the node has recorded the program's exit, which ends the streams of its output."""
    return status.exit_code is not None or status.error_class == "timeout"


def _has_pipe_hint(error: str) -> bool:
    if not error:
        return False
    from executors.results.pipe_errors import COMMAND_HINT  # A successful command need not load this module.

    return COMMAND_HINT in error


def _report_outcome(status: CommandStatus, is_output_complete: bool) -> int:
    """Explain an outcome that the command's own output does not explain, and return the exit code."""
    work_id, cause = status.work_id, status.error.partition("\n")[0]
    if status.exit_code is not None:
        if not is_output_complete:
            print_notice(
                f"{work_id} exited with code {status.exit_code}, but its output could not be read to the end from "
                f"{status.node}; try `ringrift-node logs {work_id}` later"
            )
            return EXIT_NOT_RUN
        # A program that was killed or could not be started has had no chance to print the cause.
        if status.exit_code > EXIT_NOT_RUN or _has_pipe_hint(status.error):
            print_notice(f"{work_id}: {cause}")
        return status.exit_code
    if status.error_class == "timeout":
        print_notice(f"{work_id} was stopped, because it reached its timeout; allow more time with --timeout")
        return EXIT_TIMED_OUT
    if status.status is WorkStatus.CANCELLED:
        print_notice(f"{work_id} was cancelled" + ("" if cause == WorkStatus.CANCELLED else f": {cause}"))
    elif status.job and status.error_class == "lost":
        # The command may have succeeded, or may still be running, so a retry could run it twice.
        print_notice(
            f"{work_id} was lost on {status.node}: {cause}. Check its outcome with `ringrift-node jobs show {work_id}` "
            f"before you run it a second time with `ringrift-node jobs retry {work_id}`"
        )
    else:
        effect = "It has started, so it is not repeated" if status.job else "It did not start"
        print_notice(
            f"{work_id} failed on {status.node}: {cause}. {effect}; to run it again, use "
            f"`ringrift-node jobs retry {work_id}`"
        )
    return EXIT_NOT_RUN

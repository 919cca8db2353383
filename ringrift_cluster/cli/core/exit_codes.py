"""The exit codes of commands, and how a command exits after an error."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from click.exceptions import Exit

from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.client import ClientError, NotFound, OutcomeUnknown, Unavailable, Unreachable
from ringrift_cluster.errors import InvalidInputError
from ringrift_cluster.fleet.errors import OperationAbortedError, VotersUnreachableError

#: The cluster rejected the request.
EXIT_REFUSED = 1
#: The command line, a setting or a file is invalid.
EXIT_USAGE = 2
#: No node responded, or the cluster is temporarily unable to handle the request.
EXIT_UNAVAILABLE = 3
#: The request may or may not have taken effect.
EXIT_UNKNOWN = 4
#: The work item, node or setting does not exist.
EXIT_NOT_FOUND = 5
#: The command reached its `--timeout`. The program `timeout` uses the same code.
EXIT_TIMED_OUT = 124
#: The user pressed Ctrl-C.
EXIT_INTERRUPTED = 130


def fail(message: str, code: int) -> Exit:
    """Print an error message to stderr, and return the exception that exits with `code`."""
    print_notice(f"{message}")
    return Exit(code)


@contextmanager
def exit_on_command_error() -> Iterator[None]:
    """Print an error about invalid input or an aborted fleet operation, and exit with the corresponding code."""
    try:
        yield
    except InvalidInputError as error:
        message = str(error)
        raise fail(message if message.endswith((".", "?")) else f"{message}.", EXIT_USAGE) from error
    except OperationAbortedError as error:
        raise fail(str(error), EXIT_REFUSED) from error
    except VotersUnreachableError as error:
        raise fail(str(error), EXIT_UNAVAILABLE) from error


def exit_code_for_error(error: ClientError) -> int:
    match error:
        case OutcomeUnknown():
            return EXIT_UNKNOWN
        case Unreachable() | Unavailable():
            return EXIT_UNAVAILABLE
        case NotFound():
            return EXIT_NOT_FOUND
    return EXIT_REFUSED

"""The commands `games remove` and `artifacts remove`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.core.shared_options import Config, Reason
from ringrift_cluster.protocol.base import Outcome


def remove_games(
    call: CliContext,
    config: Config,
    files: Annotated[list[str], Argument(help="Digests from `games list`, or the names of added files.")],
    reason: Reason = "",
) -> None:
    """Permanently remove game files.

    Use this command for a file that training cannot read, for example. A training job that uses a removed file restarts
    without it. The nodes delete the files, which cannot be undone. One command removes at most 1,000 files.
    """
    call.emit(call.client.remove_games(config, *files, reason=reason), _format_removal_result)


def remove_artifacts(
    call: CliContext,
    files: Annotated[list[str], Argument(help="Digests from `artifacts list`, or their first 8 or more digits.")],
    reason: Reason = "",
) -> None:
    """Permanently remove unneeded artifacts.

    Artifacts include uploads and job outputs. The nodes delete the files, which cannot be undone.
    """
    call.emit(call.client.remove_artifacts(*files, reason=reason), _format_removal_result)


def _format_removal_result(outcome: Outcome) -> Iterable[str]:
    yield from (f"removed {digest}" for digest in outcome.result["removed"])
    yield from (f"cancelled {work}, which needed a removed file" for work in outcome.result["cancelled"])

"""The commands `games remove` and `artifacts remove`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from ringrift_cluster.cli.core.command import Argument
from ringrift_cluster.cli.core.context import CliCall, Config, Reason
from ringrift_cluster.protocol.base import Outcome


def remove_games(
    call: CliCall,
    config: Config,
    files: Annotated[list[str], Argument(help="Digests from `games list`, or the names of files that were added.")],
    reason: Reason = "",
) -> None:
    """Remove games files, such as one that the training cannot read.

    A training that reads one of them starts again without it. The nodes delete the files, which cannot be undone.
    """
    call.emit(call.client.remove_games(config, *files, reason=reason), _lines)


def remove_artifacts(
    call: CliCall,
    files: Annotated[list[str], Argument(help="Digests from `artifacts list`; the first 8 digits are enough.")],
    reason: Reason = "",
) -> None:
    """Remove unneeded files, such as uploads and outputs.

    The nodes delete the files, which cannot be undone.
    """
    call.emit(call.client.remove_artifacts(*files, reason=reason), _lines)


def _lines(outcome: Outcome) -> Iterable[str]:
    yield from (f"removed {digest}" for digest in outcome.result["removed"])
    yield from (f"cancelled {work}, which needed a removed file" for work in outcome.result["cancelled"])

"""The commands `games remove` and `artifacts remove`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from ringrift_cluster.cli.core.confirmation import require_confirmation
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config, Reason
from ringrift_cluster.protocol.base import Outcome


def remove_games(
    call: CliContext,
    config: Config,
    files: Annotated[list[str] | None, Argument(help="Digests from `games list`, or the names of added files.")] = None,
    node: Annotated[str, Option(help="Remove all files that this node has played, instead.", excludes="FILES")] = "",
    since: Annotated[
        str, Option(help="With --node, remove only files newer than this age: 90s, 30m, 12h or 7d.", requires="--node")
    ] = "",
    reason: Reason = "",
    yes: Annotated[bool, Option("--yes", "-y", "--force", help="With --node, do not ask for confirmation.")] = False,
) -> None:
    """Permanently remove game files.

    Use this command for a file that training cannot read, for example. A training job that uses a removed file restarts
    without it. The nodes delete the files, which cannot be undone. One command names at most 1,000 files.
    """
    if files:
        outcome = call.client.remove_games(config, *files, reason=reason)
    elif node:
        max_age_s = parse_duration_seconds(since, "--since") if since else 0
        if since and not max_age_s:
            raise fail(f"invalid --since {since!r}: expected a positive age; omit it to remove all files.", EXIT_USAGE)
        period = f" in the last {since}" if since else ""
        question = f"Permanently delete all games of {config} that {node} has played{period}"
        require_confirmation(question, yes=yes, as_json=call.as_json)
        outcome = call.client.remove_node_games(config, node, max_age_s=max_age_s, reason=reason)
    else:
        raise fail("specify either files or --node.", EXIT_USAGE)
    call.emit(outcome, _format_removal_result)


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

"""The command `events`: what happened."""

from __future__ import annotations

import re
import sys
from shutil import get_terminal_size
from typing import Annotated

import click

from ringrift_cluster.cli.core.command import Option
from ringrift_cluster.cli.core.context import CliCall, OfConfig
from ringrift_cluster.cli.core.durations import seconds
from ringrift_cluster.cli.render.format import one_line, pairs, short, span
from ringrift_cluster.cli.render.output import emit_json, print_text
from statemachine.schema.cluster import Event

DIGEST = re.compile(r"\b[0-9a-f]{64}\b")
#: kinds of events that tell of more than one item, or of one that failed for good
IMPORTANT = "ModelPromoted,RolledBack,WorkFailed,Peer,Gpu,Leader,Voter,Cluster,FeatureLevel,Setting,Token,Operator"


def events(
    call: CliCall,
    follow: Annotated[bool, Option("--follow", "-f", help="Continue with new events.")] = False,
    since: Annotated[
        str, Option(help="Only events of the last 90s, 30m, 12h or 7d, or after this number; -1: only new ones.")
    ] = "",
    last: Annotated[
        int | None, Option(min=0, help="Begin with the last so many; 0: all. On a terminal one page, else all.")
    ] = None,
    important: Annotated[
        bool, Option("--important", "-i", help="Promotions, failures for good, nodes, settings; not each item and job.")
    ] = False,
    kinds: Annotated[
        str, Option("--kinds", "--kind", help="Only these kinds, separated by commas; `promoted` finds ModelPromoted.")
    ] = "",
    work_type: Annotated[str, Option("--type", help="Only events of work of this type.")] = "",
    config: OfConfig = "",
    key: Annotated[str, Option(help="Only events of this item, job, node or setting.")] = "",
) -> None:
    """List events, newest last."""
    after, max_age_s = _begin_of(since)
    if last is None:
        last = 0 if call.as_json or since or not sys.stdout.isatty() else max(get_terminal_size().lines - 2, 1)
    found = False
    clock_ms = 0 if call.as_json else call.client.raft_state().clock_ms
    for event in call.client.events(
        since=after,
        last=last,
        max_age_s=max_age_s,
        follow=follow,
        kinds=[kinds, IMPORTANT * important],
        work_type=work_type,
        config=config,
        key=key,
    ):
        found = True
        if call.as_json:
            emit_json(event)
        else:
            line = event_line(event, clock_ms)
            print_text(re.sub(DIGEST, lambda found: short(found[0]), line) if sys.stdout.isatty() else line)
    if not found:
        click.echo("ringrift-node: no event matches", err=True)


def _begin_of(since: str) -> tuple[int, float]:
    """The number after which events are wanted, or how old they may be in seconds. Exits when it is neither."""
    if re.fullmatch("-?[0-9]+", since):
        return int(since), 0
    return 0, seconds(since, "--since") if since else 0


def event_line(event: Event, clock_ms: int) -> str:
    """One line for an event, with its age at the cluster time `clock_ms`."""
    ago = f"{span(clock_ms - event.at_ms)} ago" if event.at_ms < clock_ms else "now"
    return one_line(f"{event.seq:>8} {ago:>11} {event.kind} {event.key} {pairs(event.detail)}".rstrip())

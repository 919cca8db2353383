"""The `events` command, which lists cluster events."""

from __future__ import annotations

import re
import sys
from contextlib import suppress
from shutil import get_terminal_size
from typing import Annotated

import click
from msgspec.structs import replace

from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.player_names import fetch_player_names
from ringrift_cluster.cli.core.shared_options import OfConfig
from ringrift_cluster.cli.render.format import (
    escape_to_one_line,
    format_elapsed_time,
    format_key_values,
    shorten_digest,
)
from ringrift_cluster.cli.render.output import emit_json, get_output_width, print_text
from ringrift_cluster.cli.render.shorten import shorten_text
from ringrift_cluster.cli.render.styles import mark_verbatim
from ringrift_cluster.client import Client, ModelQuery, NotFound
from ringrift_cluster.client.operations._event_stream import stream_events
from ringrift_cluster.protocol.events import SENTENCE_FIELD, EventQuery
from statemachine.clock import ClockGap, ClusterClock
from statemachine.schema.cluster import Event

DIGEST = re.compile(r"\b[0-9a-f]{64}\b")
#: The start of the event kinds whose key is a model, and the fields whose value can be a model.
MODEL_KINDS = ("Model", "Promotion")
PLAYER_FIELDS = frozenset({"candidate", "champion", "model", "parent", "player", "previous", "winner"})
#: Event kinds for --important. Setting, token and audit records are left out, because every deployment has dozens.
IMPORTANT = "ModelPromoted,RolledBack,NetworkGrow,WorkFailed,Peer,Gpu,Leader,Voter,Cluster,FeatureLevel"


def list_cluster_events(
    call: CliContext,
    follow: Annotated[bool, Option("--follow", "-f", help="Keep printing new events as they occur.")] = False,
    since: Annotated[
        str,
        Option(
            help="A maximum age (90s, 30m, 12h, 7d), or an event number to start after. Use -1 for new events only."
        ),
    ] = "",
    last: Annotated[
        int | None,
        Option(min=0, help="Show the last N events, or all if 0. Default: one screen on a terminal, otherwise all."),
    ] = None,
    important: Annotated[
        bool,
        Option("--important", "-i", help="Show only promotions, permanent failures, and node and cluster changes."),
    ] = False,
    kinds: Annotated[
        str, Option("--kinds", "--kind", help="Comma-separated event kinds to show; `promoted` matches ModelPromoted.")
    ] = "",
    work_type: Annotated[str, Option("--type", help="Show only events for this work type.")] = "",
    config: OfConfig = "",
    key: Annotated[str, Option(help="Show only events for this work item, job, node, model or setting.")] = "",
) -> None:
    """List events, newest last.

    A terminal shows a sentence for each event. `-o wide` and a pipe show the event's kind, ID and details.
    """
    after, max_age_s = _parse_since_option(since)
    if last is None:
        shows_all = call.as_json or since or not sys.stdout.isatty()
        last = 0 if shows_all else max(get_terminal_size().lines - 2, 1)
    has_events = False
    model_names: dict[str, str] = {}
    clock = ClusterClock() if call.as_json else fetch_clock(call.client)
    query = EventQuery(
        since=after,
        last=last,
        max_age_seconds=max_age_s,
        follow=follow,
        kinds=",".join([kinds, IMPORTANT if important else ""]),
        type=work_type,
        config=config,
        key=_resolve_model_key(call.client, key, config),
    )
    for event in call.client.stream(stream_events(call.client.session, query, sentences=call.shows_names)):
        has_events = True
        if call.as_json:
            emit_json(event)
        else:
            _print_event(call, event, clock, model_names)
    if not has_events:
        click.echo("ringrift-node: no matching events", err=True)


def _resolve_model_key(client: Client, key: str, config: str) -> str:
    """Return the digest if `key` is the name of a model, such as `g3`. Return any other key unchanged."""
    if re.fullmatch("(.+/)?g[0-9]+", key):
        with suppress(NotFound):
            return client.model(key, ModelQuery(config=config)).model.digest
    return key


def _print_event(call: CliContext, event: Event, clock: ClusterClock, model_names: dict[str, str]) -> None:
    """Print an event with the names of its models, in one line of the terminal. `-o wide` prints it as recorded."""
    if call.wide:
        print_text(mark_verbatim(format_event_line(event, clock.now_ms, clock.gaps)))
        return
    if sentence := event.detail.get(SENTENCE_FIELD):
        line = escape_to_one_line(f"{_format_age(event, clock):>11}  {sentence}")
    else:
        line = format_event_line(_name_models(call.client, event, model_names), clock.now_ms, clock.gaps)
    if sys.stdout.isatty():
        line = shorten_text(DIGEST.sub(lambda match: shorten_digest(match[0]), line), get_output_width(sys.stdout))
    print_text(mark_verbatim(line))


def _name_models(client: Client, event: Event, model_names: dict[str, str]) -> Event:
    """Replace the digests of models by their names. `model_names` caches names such as `othello/g12` by player."""
    is_about_model = event.kind.startswith(MODEL_KINDS)
    players = [event.key] if is_about_model else []
    players += [value for field, value in event.detail.items() if field in PLAYER_FIELDS]
    if missing := [player for player in players if DIGEST.match(player) and player not in model_names]:
        model_names |= {
            player: name
            for (_, player), name in fetch_player_names(client, (("", player) for player in missing)).items()
        }
    own_prefix = f"{event.detail.get('config', '')}/"
    names = {player: model_names.get(player, player).removeprefix(own_prefix) for player in players}
    detail = {field: names.get(value, value) for field, value in event.detail.items()}
    if is_about_model and names[event.key] == f"g{detail.get('generation')}":
        del detail["generation"]
    return replace(event, key=names.get(event.key, event.key), detail=detail)


def _parse_since_option(since: str) -> tuple[int, float]:
    """Parse --since into (event number, maximum age in seconds). Exit with an error if the value is invalid."""
    if re.fullmatch("-?[0-9]+", since):
        return int(since), 0
    return 0, parse_duration_seconds(since, "--since") if since else 0


def format_event_line(event: Event, clock_ms: int, gaps: tuple[ClockGap, ...] = ()) -> str:
    """Format an event as one line, with its age at cluster time `clock_ms`."""
    age = _format_age(event, ClusterClock(clock_ms, gaps))
    return escape_to_one_line(
        f"{event.seq:>8} {age:>11} {event.kind} {event.key} {format_key_values(event.detail)}".rstrip()
    )


def _format_age(event: Event, clock: ClusterClock) -> str:
    # The first events of a cluster have the time 0, which `format_age` treats as unset.
    return format_elapsed_time(clock.compute_age_ms(event.at_ms))

"""Builds the work items of a tournament on SSH hosts.

The item IDs are derived from the run ID, so a repeated request adds nothing. An item that fails on one host is retried
on another.
"""

from __future__ import annotations

import re
from itertools import combinations

from msgspec.structs import replace

from executors.jobs import templates
from ringrift_cluster.protocol.base import param_to_string
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ssh_tournaments import (
    WORK_TYPE,
    Shard,
    SshTournamentRun,
    SshTournamentStarted,
)
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.generated_ids import build_ssh_tournament_item_id
from statemachine.schema.peers import SSH
from statemachine.state import State
from statemachine.types import Needs

#: Maximum number of participants. Any more would produce more pairs than a tournament can have work items.
MAX_PARTICIPANTS = 256


def parse_participants(body: SshTournamentRun) -> list[str]:
    """Return the participant names, expanding tier ranges such as D1-D5. Raises Problem if they are invalid."""
    if body.tiers and body.participants:
        raise Problem(Code.INVALID, "`tiers` is an alias for `participants`; specify only one of them")
    requested = body.tiers or body.participants
    requested_names = requested.split(",", MAX_PARTICIPANTS) if isinstance(requested, str) else requested
    names: list[str] = []
    for name in requested_names:
        if bounds := re.fullmatch(r"D(\d{1,3})-D(\d{1,3})", name.strip()):
            first, last = int(bounds[1]), int(bounds[2])
            if first > last:
                message = f"invalid tier range {bounds[0]!r}: the lower tier must come first; use D{last}-D{first}"
                raise Problem(Code.INVALID, message)
            names += [f"D{tier}" for tier in range(first, last + 1)]
        else:
            names.append(name.strip())
        if len(names) > MAX_PARTICIPANTS:
            raise Problem(Code.INVALID, f"too many participants: a tournament supports at most {MAX_PARTICIPANTS}")
    invalid_names = [name for name in names if not 0 < len(name) <= 32]
    if invalid_names or len(set(names)) < len(names) or len(names) < 2:
        raise Problem(
            Code.INVALID,
            f"invalid participants {', '.join(names)!r}: expected at least 2 distinct names of 1 to 32 characters",
        )
    return names


def build_tournament_work_items(
    body: SshTournamentRun, names: list[str], needs: Needs, at_ms: int, max_items: int
) -> list[AddWork]:
    """Build a tournament's work items deterministically. Raises Problem if there are more than `max_items`."""
    games_per_item = body.games_per_shard or body.games_per_matchup
    shards = len(names) * (len(names) - 1) // 2 * -(-body.games_per_matchup // games_per_item)
    if shards > max_items:
        raise Problem(Code.INVALID, f"{len(names)} participants require {shards} work items; the limit is {max_items}")
    pairs = combinations(names, 2)
    games = [
        min(games_per_item, body.games_per_matchup - played)
        for played in range(0, body.games_per_matchup, games_per_item)
    ]
    labels = needs.labels if SSH in needs.labels else (SSH, *needs.labels)
    common_params = {
        "run_id": body.run_id,
        "shards": str(shards),
        "board": body.board,
        "players": str(body.num_players),
        "think_time_scale": param_to_string(body.think_time_scale),
        "max_moves": str(body.max_moves),
        "wilson_confidence": param_to_string(body.wilson_confidence),
        "nn_model_id": body.nn_model_id,
        **{name: param_to_string(value) for name, value in body.params.items()},
    }
    commands = []
    for number, ((a, b), count) in enumerate((pair, count) for pair in pairs for count in games):
        pair = {"participant_a": a, "participant_b": b, "games": str(count), "seed": str(body.seed + number)}
        commands.append(
            AddWork(
                work=build_ssh_tournament_item_id(body.run_id, number),
                work_type=WORK_TYPE,
                config=f"{body.board}_{body.num_players}p",
                priority=body.priority,
                template=body.template,
                params=common_params | pair,
                needs=replace(needs, labels=labels, peers=body.hosts),
                max_attempts=body.retries + 1,
                timeout_ms=round(body.job_timeout_sec * 1000),
                at_ms=at_ms,
            )
        )
    return commands


def plan_tournament(
    state: State, body: SshTournamentRun, names: list[str], at_ms: int, max_items: int
) -> tuple[list[str], list[AddWork]]:
    """Return a tournament's hosts and work items. Raises Problem for a missing prerequisite or a run ID conflict."""
    enabled_hosts = [name for name, setting in state.hosts().items() if setting.enabled]
    unknown_hosts = [name for name in body.hosts if name not in enabled_hosts]
    if not enabled_hosts:
        raise Problem(Code.NOT_FOUND, "no SSH hosts are enabled; define one in a host/NAME setting")
    if unknown_hosts:
        raise Problem(
            Code.NOT_FOUND,
            f"unknown SSH hosts: {', '.join(unknown_hosts)}; available hosts: {', '.join(enabled_hosts)}",
        )
    template = state.template(body.template)
    if template is None:
        raise Problem(Code.NOT_FOUND, f"unknown setting template/{body.template}; add it or specify another template")
    commands = build_tournament_work_items(body, names, body.needs or template.needs or Needs(), at_ms, max_items)
    existing_item = state.work.get(commands[0].work)
    if existing_item is None and (
        missing_params := templates.find_placeholders_without_value(template, commands[0], ())
    ):
        message = (
            f"missing parameters for template {body.template!r}: {', '.join(missing_params)}; add them to `params`"
        )
        raise Problem(Code.INVALID, message)
    if existing_item is not None and replace(existing_item.spec, at_ms=0) != replace(commands[0], at_ms=0):
        raise Problem(Code.CONFLICT, f"run {body.run_id!r} already exists with other settings; choose another run_id")
    return list(body.hosts) or enabled_hosts, commands


def describe_start(
    body: SshTournamentRun, hosts: list[str], items: list[AddWork], repeats: list[bool], index: int
) -> SshTournamentStarted:
    """Build the response to a request. `repeats` tells for each item whether it already existed."""
    shards = [
        Shard(item.work, item.params["participant_a"], item.params["participant_b"], int(item.params["games"]), repeat)
        for item, repeat in zip(items, repeats, strict=True)
    ]
    if body.dry_run:
        status = "planned"
    elif all(repeats):
        status = "repeated"
    else:
        status = "started"
    pairs = len({(shard.a, shard.b) for shard in shards})
    return SshTournamentStarted(body.run_id, status, hosts, pairs, shards, index)

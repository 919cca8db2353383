"""Describes the fields and enumeration values of the OpenAPI schemas with their `#:` comments."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import is_dataclass
from enum import Enum
from typing import Any, get_args, get_type_hints

import msgspec.inspect
from msgspec import Struct

from ringrift_cluster.protocol.source_comments import read_field_comments

Schema = dict[str, Any]

#: Descriptions of the fields that many types share. A `#:` comment on a field takes precedence.
COMMON_FIELDS = {
    "applied": "The index of the last Raft log entry that the node has applied.",
    "clock_ms": "The current time on the cluster clock.",
    "cluster_id": "The ID of the cluster.",
    "commit": "The index of the last Raft log entry that is known to be committed.",
    "config": "The name of the config, such as `connect-four`.",
    "created_at_ms": "The creation time.",
    "description": "A free-form description.",
    "digest": "The SHA-256 digest of the file.",
    "draws": "Number of drawn games.",
    "elo_high": "The upper bound of the confidence interval of `elo`.",
    "elo_low": "The lower bound of the confidence interval of `elo`.",
    "error": "The error message.",
    "error_class": "The category of the error, such as `user`, `oom` or `timeout`.",
    "exit_code": "The exit code of the job's process.",
    "fence": "The fencing token that the job received when it was assigned. Reports with another token are rejected.",
    "finished_at_ms": "The finish time, or 0 while unfinished.",
    "gauntlet_id": "The ID of the gauntlet (gating test).",
    "index": "The Raft log index at which the request took effect. Pass it as `index` to a read to see the change.",
    "is_leader": "Whether the responding node is the Raft leader.",
    "job": "The ID of the job.",
    "leader_address": "The HTTP address of the Raft leader, if known.",
    "leader_id": "The node ID of the Raft leader, if known.",
    "next": "Pass this value as `after` to get the next page. Empty on the last page.",
    "node": "The ID of the node.",
    "node_id": "The ID of the node.",
    "peer": "The ID of the node.",
    "priority": "The scheduling priority. Higher values run first.",
    "release": "The release of ringrift-cluster that the node runs.",
    "run_id": "The ID of the tournament run.",
    "search_id": "The ID of the parameter search.",
    "seq": "A sequence number that gives the order of creation.",
    "size_bytes": "The size in bytes.",
    "started_at_ms": "The start time.",
    "template": "The name of the job template.",
    "term": "The Raft term (election number).",
    "test_id": "The ID of the A/B test.",
    "tournament_id": "The ID of the tournament.",
    "wins_a": "Number of games that player `a` won.",
    "wins_b": "Number of games that player `b` won.",
    "work": "The ID of the work item.",
    "work_id": "The ID of the work item.",
    "work_type": "The type of work, such as `selfplay` or `training`.",
}


def add_field_descriptions(components: dict[str, Schema], hints: Iterable[Any]) -> None:
    """Add descriptions to the schemas in `components` of all types that the type hints use."""
    kinds: dict[str, type] = {}
    for hint in hints:
        _collect_named_types(hint, kinds)
    for name, kind in kinds.items():
        if issubclass(kind, Enum):
            _describe_values(kind, components[name])
        else:
            _describe_fields(kind, components[name])


def _collect_named_types(hint: Any, kinds: dict[str, type]) -> None:
    """Add the named types that a type hint uses, directly or in their fields, to `kinds`."""
    for argument in get_args(hint):
        _collect_named_types(argument, kinds)
    if not isinstance(hint, type) or hint.__name__ in kinds:
        return
    if issubclass(hint, Enum):
        kinds[hint.__name__] = hint
    elif issubclass(hint, Struct) or is_dataclass(hint):
        kinds[hint.__name__] = hint
        for field_hint in get_type_hints(hint).values():
            _collect_named_types(field_hint, kinds)


def _describe_values(kind: type[Enum], schema: Schema) -> None:
    # JSON Schema has no description for a single value, so each value gets a paragraph of the type's description.
    comments = read_field_comments(kind)
    paragraphs = [f"`{member.value}`: {comments[member.name]}" for member in kind if member.name in comments]
    schema["description"] = "\n\n".join([schema.get("description", ""), *paragraphs]).strip()


def _describe_fields(kind: type, schema: Schema) -> None:
    comments = read_field_comments(kind)
    type_info: Any = msgspec.inspect.type_info(kind)
    for field in type_info.fields:
        field_schema = schema["properties"][field.encode_name]
        if field.name in comments:
            field_schema["description"] = comments[field.name]
        elif field.encode_name in COMMON_FIELDS:
            field_schema.setdefault("description", COMMON_FIELDS[field.encode_name])

"""Queries that filter events by kind, work type, game config and key."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta, Struct

from executors.text.suggestions import find_similar_names
from ringrift_cluster.compat import names
from ringrift_cluster.protocol.event_kinds import KINDS
from statemachine.schema.cluster import Event

#: A client sends this header to receive bookmarks.
BOOKMARKS_HEADER = "ringrift-bookmarks"
#: The kind of a stream entry that is not an event. Its `seq` is the last event that the node has examined.
BOOKMARK_KIND = "Bookmark"
#: With this header, the details of each event include a sentence that describes it, and the name of its key.
SENTENCES_HEADER = "ringrift-sentences"
SENTENCE_FIELD, SUBJECT_FIELD = "sentence", "subject"
#: The kinds that a person who watches the training is told about: promotions, failures and changes of the cluster.
ANNOUNCED_KINDS = (
    *("ModelPromoted", "PromotionRolledBack", "TrainingCollapsed", "CandidateNotTested", "NetworkGrown"),
    *("JobFailed", "JobLost", "WorkFailed", "ConfigPaused", "ConfigResumed", "ClusterPaused", "ClusterResumed"),
    *("PeerDied", "PeerRecovered", "PeerHeld", "PeerAvoided", "GpuDrained", "JobReplaced", "JobLate", "JobReinstated"),
    "UnknownJobEnded",
)


class EventQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    since: Annotated[
        int, Meta(ge=-1, le=2**62, description="Return only events with a greater `seq`. Use -1 for new events only.")
    ] = 0
    last: Annotated[int, Meta(ge=0, le=2**62, description="Start with the last N events, unless `since` is set.")] = 0
    max_age_seconds: Annotated[
        float, Meta(ge=0, le=10**9, description="Start with the events of the last N seconds, unless `since` is set.")
    ] = 0.0
    index: Annotated[int, Meta(ge=0, le=2**62, description="Return only events after this Raft log index.")] = 0
    kinds: Annotated[
        str,
        Meta(
            max_length=1024,
            description="Comma-separated event kinds or parts of their names. Legacy orchestrator names are accepted.",
        ),
    ] = ""
    type: Annotated[str, Meta(max_length=128, description="Filter by work type.")] = ""
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
    key: Annotated[str, Meta(max_length=160, description="Filter by the ID of the event's subject.")] = ""
    limit: Annotated[int, Meta(ge=1, le=1_000_000, description="Maximum number of events to return.")] = 1_000_000
    follow: Annotated[bool, Meta(description="Keep streaming new events. Always on for server-sent events.")] = False
    wait: Annotated[
        float, Meta(ge=0, le=3600, description="Seconds to wait for the first event, or maximum seconds to follow.")
    ] = 0.0


class EventFilter:
    """A predicate that selects the events matching a query. Raises ValueError for an unknown event kind."""

    def __init__(self, query: EventQuery) -> None:
        self._query = query
        kind_names = filter(None, map(str.strip, query.kinds.split(",")))
        self._kinds = frozenset(pair for name in kind_names for pair in _find_matching_event_kinds(name).items())

    def __call__(self, event: Event) -> bool:
        query, get_detail = self._query, event.detail.get
        return (
            event.index > query.index
            and (
                not self._kinds or not self._kinds.isdisjoint({(event.kind, ""), (event.kind, get_detail("type", ""))})
            )
            and query.key in ("", event.key)
            and query.type in ("", get_detail("type"))
            and query.config in ("", get_detail("config"))
        )


def _normalize_event_name(name: str) -> str:
    return name.lower().replace("_", "")


_ALL: Mapping[str, Mapping[str, str]] = {**{kind: {kind: ""} for kind in KINDS}, **names.EVENTS}
_BY_NAME = {_normalize_event_name(name): kinds for name, kinds in _ALL.items()}


def _find_matching_event_kinds(name: str) -> Mapping[str, str]:
    """Return the event kinds that a full or partial name matches, ignoring case and underscores."""
    normalized = _normalize_event_name(name)
    kinds = _BY_NAME.get(normalized) or {kind: "" for kind in KINDS if normalized and normalized in kind.lower()}
    if not kinds:
        suggestions = find_similar_names(name, _ALL, 1, least=0.9) or find_similar_names(name, _ALL, 3)
        hint = f"did you mean {' or '.join(suggestions)}?" if suggestions else f"valid kinds: {', '.join(KINDS)}"
        raise ValueError(f"unknown event kind {name!r}; {hint}")
    return kinds

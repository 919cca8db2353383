"""Events, and how somebody asks for some of them: by kind, type of work, config and thing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta, Struct

from executors.text.suggestions import similar
from ringrift_cluster.compat import names
from statemachine.schema.cluster import Event

#: what events tell of
KINDS = (
    "PeerJoined", "PeerLeft", "PeerSuspected", "PeerRecovered", "PeerDied", "PeerDrained", "PeerUndrained", "PeerHeld",
    "PeerUnheld", "PeerRemoved", "GpuDrained", "GpuUndrained", "LeaderElected", "VoterAdded", "VoterRemoved",
    "ClusterPaused", "ClusterResumed", "ClusterBegunAnew", "FeatureLevelRaised", "SettingChanged", "SettingRemoved",
    "TokenCreated", "TokenEnded", "SyncRequested", "OperatorActed", "WorkQueued", "WorkStarted", "WorkClaimed",
    "WorkReturned", "WorkCompleted", "WorkFailed", "WorkRetried", "WorkCancelled", "WorkExpired", "JobRestarting",
    "JobStopping", "JobReleased", "JobFailed", "JobLost", "CheckpointSaved", "ModelTrained", "ModelPromoted",
    "PromotionRolledBack", "ModelKept", "ModelReleased", "CandidateRejected", "CandidateNotTested", "GauntletStarted",
    "GauntletResumed", "GauntletConcluded", "MatchVoided", "NodeMatchesVoided", "PlanStarted", "MatchForfeited",
    "PlanEnded", "SearchStarted", "SearchGenerationBegun", "SearchEnded", "BranchStarted", "BranchEnded",
    "BranchTakenOver", "BranchTakenBack", "BranchRestarted", "PopulationStarted", "PopulationRoundEnded",
    "ArtifactRegistered", "ArtifactDoubted", "ArtifactForgotten", "EventsLost",
    "CheckpointLost", "CheckpointNotSaved",
)  # fmt: skip


class EventQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    since: Annotated[int, Meta(ge=-1, le=2**62, description="Only events with a greater `seq`; -1 is from now on.")] = 0
    last: Annotated[int, Meta(ge=0, le=2**62, description="Without `since`: begin with the last so many.")] = 0
    max_age_seconds: Annotated[
        float, Meta(ge=0, le=10**9, description="Without `since`: begin with events of the last so many seconds.")
    ] = 0.0
    index: Annotated[int, Meta(ge=0, le=2**62, description="Only events of entries after this log index.")] = 0
    kinds: Annotated[
        str,
        Meta(
            max_length=1024,
            description="Kinds or parts of their names, separated by commas; names of the former orchestrator too.",
        ),
    ] = ""
    type: Annotated[str, Meta(max_length=128, description="Only events of work of this type.")] = ""
    config: Annotated[str, Meta(max_length=64, description="Only events of this game config.")] = ""
    key: Annotated[str, Meta(max_length=160, description="Only events of this thing.")] = ""
    limit: Annotated[int, Meta(ge=1, le=1_000_000, description="End after so many events.")] = 1_000_000
    follow: Annotated[bool, Meta(description="Go on with what happens next (server-sent events always do).")] = False
    wait: Annotated[
        float, Meta(ge=0, le=3600, description="Seconds to wait for a first event; how long to follow at most.")
    ] = 0.0


class Choice:
    """The events that a query asks for. Raises ValueError for a kind that does not exist."""

    def __init__(self, query: EventQuery) -> None:
        self._query = query
        asked = filter(None, map(str.strip, query.kinds.split(",")))
        self._kinds = frozenset(pair for name in asked for pair in _kinds_of(name).items())
        #: whether it looks at the type or config of work
        self.needs_subject = bool(query.type or query.config or any(work_type for _, work_type in self._kinds))

    def __call__(self, event: Event) -> bool:
        query, told = self._query, event.detail.get
        return (
            event.index > query.index
            and (not self._kinds or not self._kinds.isdisjoint({(event.kind, ""), (event.kind, told("type", ""))}))
            and query.key in ("", event.key)
            and query.type in ("", told("type"))
            and query.config in ("", told("config"))
        )


def _plain(name: str) -> str:
    return name.lower().replace("_", "")


_ALL: Mapping[str, Mapping[str, str]] = {**{kind: {kind: ""} for kind in KINDS}, **names.EVENTS}
_BY_NAME = {_plain(name): kinds for name, kinds in _ALL.items()}


def _kinds_of(name: str) -> Mapping[str, str]:
    """What a name or a part of one stands for, in any case and with or without underscores."""
    plain = _plain(name)
    found = _BY_NAME.get(plain) or {kind: "" for kind in KINDS if plain and plain in kind.lower()}
    if not found:
        near = similar(name, _ALL, 1, least=0.9) or similar(name, _ALL, 3)
        said = f"is {' or '.join(near)} meant?" if near else f"the kinds are {', '.join(KINDS)}"
        raise ValueError(f"no event is called {name!r}; {said}")
    return found

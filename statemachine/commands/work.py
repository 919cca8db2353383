"""Commands about the items of the queue."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import Base
from statemachine.types import Id, Input, Natural, Needs, Params, Priority, Ref, Short, Take, WorkId


class AddWork(Base, frozen=True, tag="work.add"):
    """Queue one item under an id that its client chose. The same item again is not queued twice."""

    work: WorkId
    work_type: Ref
    config: Annotated[str, Meta(max_length=64)] = ""
    priority: Priority = 50
    template: Annotated[str, Meta(max_length=64)] = ""
    params: Params = {}
    inputs: Annotated[tuple[Input, ...], Meta(max_length=1024)] = ()
    depends_on: Annotated[tuple[Id, ...], Meta(max_length=64)] = ()
    #: None is what its template says, or one CPU slot
    needs: Needs | None = None
    max_attempts: Annotated[int, Meta(ge=1, le=100)] = 3
    #: how long an attempt may run; 0 is the setting of its type
    timeout_ms: Natural = 0
    #: how long it may wait before it expires; 0 is for ever
    ttl_ms: Natural = 0
    #: at most one unfinished item at a time under this name
    unique: Annotated[str, Meta(max_length=128)] = ""
    gauntlet: Annotated[str, Meta(max_length=128)] = ""
    at_ms: Natural = 0

    @property
    def model(self) -> str:
        """The model that it plays with or trains on; an empty text when there is none."""
        return next((i.digest for i in self.inputs if i.name in ("model", "init")), "")


class AddWork2(AddWork, frozen=True, tag="work.add.2"):
    """Version 2 of AddWork: the item also takes files from items it depends on, as inputs when those complete."""

    takes: Annotated[tuple[Take, ...], Meta(max_length=32)] = ()


class AddWork3(AddWork, frozen=True, tag="work.add.3"):
    """Version 3 of AddWork: the item also reads a training window, which may have more files than fit in a command."""

    #: the item reads the config's newest available files that together hold this many games
    window_games: Annotated[int, Meta(ge=1)] = 1


class ClaimWork(Base, frozen=True, tag="work.claim"):
    """Bind up to `limit` of the best pending items to a worker that runs them itself."""

    claim: Id
    peer: Id
    work_types: Annotated[tuple[Ref, ...], Meta(max_length=32)] = ()
    configs: Annotated[tuple[Ref, ...], Meta(max_length=64)] = ()
    limit: Annotated[int, Meta(ge=1, le=256)] = 1


class PlaceWork(Base, frozen=True, tag="work.place"):
    """Bind one pending item to a peer whose agent will run it."""

    work: Ref
    peer: Ref
    incarnation: Natural
    gpus: Annotated[tuple[Id, ...], Meta(max_length=16)] = ()
    reason: Short = ""


class CancelWork(Base, frozen=True, tag="work.cancel"):
    """End an item. A running attempt is told to stop, and what it still reports is refused."""

    work: Ref
    reason: Short = ""


class RetryWork(Base, frozen=True, tag="work.retry"):
    """Give a failed, cancelled or expired item its attempts back."""

    work: Ref
    reason: Short = ""

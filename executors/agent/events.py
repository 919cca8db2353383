"""`AgentEvents`: the notifications that the parts of an agent send to each other.

The events are created before the parts, so a part can emit an event without a reference to the part that handles it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass, field


class EventEmitter[**P]:
    """Calls its subscribers synchronously, in the order in which they subscribed."""

    def __init__(self) -> None:
        self._subscribers: list[Callable[P, None]] = []

    def subscribe(self, subscriber: Callable[P, None]) -> None:
        self._subscribers.append(subscriber)

    def emit(self, *args: P.args, **kwargs: P.kwargs) -> None:
        for subscriber in self._subscribers:
            subscriber(*args, **kwargs)


@dataclass(frozen=True, slots=True)
class AgentEvents:
    """The events of one agent. Use them only from the agent's event loop."""

    #: Set to trigger the next reconciliation pass.
    reconcile_requested: asyncio.Event = field(default_factory=asyncio.Event)
    #: Emitted after the final checkpoint of a job has been registered.
    checkpoint_saved: EventEmitter[[]] = field(default_factory=EventEmitter)
    #: Emitted with the GPUs of a job whose process has exited and is waiting for a restart.
    gpus_freed: EventEmitter[[Collection[str]]] = field(default_factory=EventEmitter)
    #: Emitted with the digests of files that the cluster has just registered as stored on this node.
    files_registered: EventEmitter[[Collection[str]]] = field(default_factory=EventEmitter)
    #: Emitted when a template or code version turns out not to run on this node.
    program_failed: EventEmitter[[]] = field(default_factory=EventEmitter)

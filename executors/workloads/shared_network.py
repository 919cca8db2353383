"""Lets several search processes use a network that belongs to another process.

Each search process has a channel to that process: a socket for short messages, and shared memory for the observations
and the network's outputs. The memory is a file without a name, so it does not count against the size of /dev/shm, and
the kernel frees it however the processes end.
"""

from __future__ import annotations

import mmap
import os
import socket
import struct
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from typing import NamedTuple

import numpy as np

from executors.workloads.evaluator import AsyncNetwork, Network
from executors.workloads.games.base import AnyGame, Array

#: Number of requests that a search process can have outstanding: one for each half of its games.
SLOTS = 2
#: The size of a slot. A larger batch is sent as several requests. Only the pages that are used take memory.
SLOT_BYTES = 16 << 20
_MESSAGE_LAYOUT = struct.Struct("5q")


class MessageKind(IntEnum):
    #: The next slot holds `positions` observations. The response is one byte, sent when the slot holds the outputs.
    REQUEST = 0
    #: The process has finished `games` games in total.
    PROGRESS = 1
    #: The process has written its next shard, with `games` games and `positions` positions.
    SHARD = 2
    #: `games` games with `moves` moves in total were won by the seats whose bits are set in `winners`.
    OUTCOME = 3


class Message(NamedTuple):
    kind: int
    games: int = 0
    positions: int = 0
    moves: int = 0
    winners: int = 0


class ChannelClosedError(Exception):
    """The process that owns the network has ended."""


def create_anonymous_file() -> int:
    """Return the descriptor of an empty file that has no name."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("ringrift-positions")
    with tempfile.TemporaryFile() as file:  # macOS has no memfd_create.
        return os.dup(file.fileno())


class Channel:
    """One end of the connection between a search process and the process that owns the network."""

    def __init__(self, game: AnyGame, connection: socket.socket, memory_descriptor: int) -> None:
        self.connection = connection
        observation = game.observe(game.start(1))
        row_type = np.dtype(
            [
                ("observation", observation.dtype, observation.shape[1:]),
                ("logits", np.float32, (game.actions,)),
                ("scores", np.float32, (game.players,)),
            ],
            align=True,
        )
        self.slot_rows = max(SLOT_BYTES // row_type.itemsize, 1)
        size_bytes = SLOTS * self.slot_rows * row_type.itemsize
        if not os.fstat(memory_descriptor).st_size:
            os.ftruncate(memory_descriptor, size_bytes)
        self._slots = np.ndarray((SLOTS, self.slot_rows), row_type, mmap.mmap(memory_descriptor, size_bytes))
        self.request_count = 0
        self._unread = b""

    def take_next_slot(self, positions: int) -> Array:
        """Return the rows of the next request. Both ends use the slots in rotation."""
        rows: Array = self._slots[self.request_count % SLOTS, :positions]
        self.request_count += 1
        return rows

    def send_message(self, message: Message) -> None:
        try:
            self.connection.sendall(_MESSAGE_LAYOUT.pack(*message))
        except ConnectionError as error:
            raise ChannelClosedError from error

    def receive_messages(self) -> list[Message] | None:
        """Return the messages that have arrived, or None if the search process has closed the channel."""
        received = self._receive_bytes(1 << 16)
        if not received:
            return None
        unread = self._unread + received
        complete_bytes = len(unread) - len(unread) % _MESSAGE_LAYOUT.size
        self._unread = unread[complete_bytes:]
        return [Message(*fields) for fields in _MESSAGE_LAYOUT.iter_unpack(unread[:complete_bytes])]

    def send_response(self) -> None:
        try:
            self.connection.sendall(b".")
        except ConnectionError:
            pass  # The search process has ended, which the next call of `receive_messages` reports.

    def wait_for_response(self) -> None:
        if not self._receive_bytes(1):
            raise ChannelClosedError

    def _receive_bytes(self, most_bytes: int) -> bytes:
        try:
            return self.connection.recv(most_bytes)
        except ConnectionError:
            return b""


class RemoteNetwork:
    """The network as a search process sees it. Implements `AsyncNetwork`, and raises ChannelClosedError."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        #: The rows of each outstanding request, oldest first, and the copied outputs of each answered request.
        self._outstanding: dict[int, Array] = {}
        self._answered: dict[int, tuple[Array, Array]] = {}

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        return self.submit(observation)()

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        """Send a batch without waiting for it. The returned function waits for the outputs."""
        slot_rows = self._channel.slot_rows
        starts = range(0, len(observation), slot_rows)
        request_ids = [self._send_request(observation[start : start + slot_rows]) for start in starts]
        return partial(self._wait_for_outputs, request_ids)

    def _send_request(self, observation: Array) -> int:
        if len(self._outstanding) == SLOTS:
            self._receive_oldest_response()
        request_id = self._channel.request_count
        rows = self._channel.take_next_slot(len(observation))
        rows["observation"] = observation
        self._outstanding[request_id] = rows
        self._channel.send_message(Message(MessageKind.REQUEST, positions=len(observation)))
        return request_id

    def _receive_oldest_response(self) -> None:
        self._channel.wait_for_response()
        request_id = next(iter(self._outstanding))
        rows = self._outstanding.pop(request_id)
        self._answered[request_id] = rows["logits"].copy(), rows["scores"].copy()

    def _wait_for_outputs(self, request_ids: Sequence[int]) -> tuple[Array, Array]:
        while request_ids[-1] not in self._answered:
            self._receive_oldest_response()
        outputs = [self._answered.pop(request_id) for request_id in request_ids]
        if len(outputs) == 1:
            return outputs[0]
        logits, scores = zip(*outputs, strict=True)
        return np.concatenate(logits), np.concatenate(scores)


@dataclass(frozen=True, slots=True)
class Request:
    channel: Channel
    rows: Array


class NetworkServer:
    """Evaluates the requests of all search processes that are waiting in one forward pass.

    The server never waits for more requests. They accumulate while it launches a pass, so the passes grow with the
    load, and the cost of a launch is shared by more positions.
    """

    def __init__(self, network: Network) -> None:
        self._submit = network.submit if isinstance(network, AsyncNetwork) else partial(partial, network)
        self._running_requests: Sequence[Request] = ()
        self._wait_for_running_pass: Callable[[], tuple[Array, Array]] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a pass is running, whose requests the next call of `advance` answers."""
        return self._wait_for_running_pass is not None

    def advance(self, requests: Sequence[Request]) -> None:
        """Launch a pass for the new requests, and then answer the previous pass. This order keeps the device busy."""
        wait_for_new_pass = None
        if requests:
            wait_for_new_pass = self._submit(np.concatenate([request.rows["observation"] for request in requests]))
        if self._wait_for_running_pass is not None:
            self._answer_running_requests(*self._wait_for_running_pass())
        self._running_requests = requests
        self._wait_for_running_pass = wait_for_new_pass

    def _answer_running_requests(self, logits: Array, scores: Array) -> None:
        start = 0
        for request in self._running_requests:
            end = start + len(request.rows)
            request.rows["logits"] = logits[start:end]
            request.rows["scores"] = scores[start:end]
            request.channel.send_response()
            start = end

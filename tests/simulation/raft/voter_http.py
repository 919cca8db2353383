"""The HTTP endpoints of a simulated voter: the feed, proposals and heartbeats."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qs

import msgspec

from ringrift_cluster.connections import voters
from ringrift_cluster.controllers.health.heartbeat_batches import HeartbeatCollector
from ringrift_cluster.protocol.problems import ERROR_KINDS, Problem, build_problem_document, convert_error_to_problem
from ringrift_cluster.raft.voter_replica import RaftReplica
from ringrift_cluster.replication import protocol
from ringrift_cluster.replication.server import ReplicationApp
from statemachine import replica as rp
from statemachine.errors import Refused
from statemachine.types import Beat
from tests.simulation.raft.http import Answer, run_asgi
from tests.simulation.raft.loop import Clock, VirtualLoop
from tests.simulation.raft.pipe import Pipe

_commands = msgspec.msgpack.Decoder(list[bytes]).decode
_beat = msgspec.msgpack.Decoder(Beat).decode
#: The feed batches the entries of this interval into one message, regardless of the number of followers.
MOMENT_S = 0.12


class VoterHttp:
    """The HTTP server of a running voter process."""

    def __init__(self, loop: VirtualLoop, clock: Clock, replica: RaftReplica) -> None:
        loop.enter()
        self._loop = loop
        #: Requests that are waiting for a response.
        self._open: dict[int, Callable[[Answer | None], None]] = {}
        #: Open streaming responses.
        self._streams: dict[int, Pipe] = {}
        self._requests = 0
        self._replica = replica
        self._feed = ReplicationApp(replica, delay_per_follower_s=MOMENT_S, max_batch_delay_s=MOMENT_S, clock=clock)
        self.beats = HeartbeatCollector(replica, every_s=0.1, monotonic_s=clock)

    def serve(self, scope: dict[str, Any], body: bytes, reply: Callable[[Answer | None], None]) -> None:
        self._requests += 1
        number = self._requests
        self._open[number] = reply

        async def respond() -> None:
            answer = await self._respond(scope, body, begin)
            if answer is None:
                del self._streams[number]
            elif self._open.pop(number, None) is not None:
                reply(answer)

        def begin(answer: Answer) -> None:
            assert answer.pipe is not None
            self._streams[number] = answer.pipe
            if self._open.pop(number, None) is not None:
                reply(answer)

        self._loop.create_task(respond())

    def reset(self) -> None:
        """Break all connections, as a process exit does."""
        waiting, self._open = self._open, {}
        for reply in waiting.values():
            reply(None)
        for pipe in self._streams.values():
            pipe.break_off()

    async def _respond(self, scope: dict[str, Any], body: bytes, begin: Callable[[Answer], None]) -> Answer | None:
        try:
            match scope["path"]:
                case voters.PROPOSE:
                    timeout_s = float(parse_qs(scope["query_string"].decode())["timeout"][0])
                    placed = await self._replica.propose(_commands(body), timeout_s=timeout_s)
                    return Answer(200, {}, protocol.encode(placed))
                case voters.HEARTBEAT:
                    async with asyncio.timeout(5.0):
                        index = await self.beats.record(_beat(body))
                    return Answer(200, {}, msgspec.json.encode({"index": index}))
                case _:
                    return await run_asgi(self._feed, scope, body, begin)
        except (rp.ReplicaError, Refused) as error:
            return _refusal(convert_error_to_problem(error))
        except TimeoutError:
            return _refusal(Problem("outcome_unknown", "no answer in time"))


def _refusal(problem: Problem) -> Answer:
    return Answer(ERROR_KINDS[problem.code].status, {}, msgspec.json.encode(build_problem_document(problem)))

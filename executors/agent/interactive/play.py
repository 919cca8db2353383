"""`PlayEnginePool`: runs engine processes on this node for users who play against models.

The engines do not occupy a job slot. At most two run concurrently, and each stops after a period of inactivity.
"""

from __future__ import annotations

import asyncio
import itertools
import shutil
from functools import partial
from pathlib import Path

from msgspec import Struct, field

from executors.agent.interactive.engine_process import EngineProcess
from executors.agent.interactive.single_flight import SingleFlightCache
from executors.agent.interactive.stage_programs import (
    ProgramUnavailable,
    choose_stage_gpus,
    find_stage_cache,
    find_stage_program,
    prepare_stage_program,
)
from executors.agent.resources import NodeResources
from executors.engines.protocol import EngineResponseError, Turn
from statemachine.replica import ReplicaError
from statemachine.settings.templates import Template

#: Maximum numbers of concurrent engines, pending move requests, and responses cached for clients that retry.
MAX_PROGRAMS, MAX_PENDING_REQUESTS, MAX_CACHED_RESULTS = 2, 16, 16
BUILT_IN = Template(argv=("{python}", "-m", "executors.workloads.play", "{config}", "{model}"))


class TooManyPlayRequests(Exception):  # noqa: N818
    """This node is busy with other players. Use another node or retry later."""


class _RunningEngine(Struct):
    """A running engine, the template and parameters that it was started with, and a lock that serializes requests."""

    program: EngineProcess
    template: Template
    params: dict[str, str]
    request_lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def get_replacement_rank(self) -> tuple[bool, float]:
        """Return a sort key that puts the engine that has been idle longest first."""
        return self.request_lock.locked(), self.program.used_s


class PlayEnginePool:
    """Manages the engines that users play against. Use it only from the agent's event loop."""

    def __init__(self, resources: NodeResources) -> None:
        self._resources = resources
        self._folder: Path = resources.data_dir / "played"
        shutil.rmtree(self._folder, ignore_errors=True)  # Left behind if the node was killed.
        self._numbers = itertools.count()
        #: Running engines, by model digest.
        self._running: dict[str, _RunningEngine] = {}
        self._starting = asyncio.Lock()
        self._responses = SingleFlightCache[tuple[str, int, tuple[str, ...]], tuple[Turn, ...]](MAX_CACHED_RESULTS)
        self._closed = False

    def close(self) -> None:
        """Stop all engines."""
        self._closed = True
        for engine in self._running.values():
            engine.program.close()

    async def play(self, model: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        """Return the position after `moves`, then the position after each model move until it is `player`'s turn.

        Raises BadMove, EngineResponseError and TooManyPlayRequests. Raises TimeoutError after `within_s`; the
        computation then continues, and a retry receives its result.
        """
        request_key = model, player, moves
        if request_key not in self._responses and self._responses.pending_count >= MAX_PENDING_REQUESTS:
            raise TooManyPlayRequests(f"too many pending move requests on this node (limit {MAX_PENDING_REQUESTS})")
        turns = await self._responses.get_or_compute(
            request_key, partial(self._request_moves_from_engine, *request_key), within_s
        )
        # Do not cache the result, because a different engine may serve the next identical request.
        self._responses.discard_result(request_key)
        return turns

    async def _request_moves_from_engine(self, model: str, player: int, moves: tuple[str, ...]) -> tuple[Turn, ...]:
        async with self._starting:
            running = await self._get_or_start_engine(model)
        async with running.request_lock:
            return await asyncio.to_thread(running.program.play_model_moves, moves, player)

    async def _get_or_start_engine(self, model: str) -> _RunningEngine:
        """Return a model's engine, starting it if necessary. Raises EngineResponseError."""
        resources = self._resources
        try:
            stage_program = await resources.replica.read(
                lambda state: find_stage_program(state, "play", "model", model, BUILT_IN)
            )
            template, path = await prepare_stage_program(resources, stage_program, model)
            gpus = await choose_stage_gpus(resources, stage_program)
        except (ProgramUnavailable, ReplicaError) as error:
            raise EngineResponseError(str(error)) from error
        existing = self._running.get(model)
        if (
            existing
            and existing.program.is_running
            and (existing.template, existing.params) == (template, stage_program.params)
        ):
            return existing
        await self._free_engine_slot(model)
        if self._closed:
            raise EngineResponseError("this node is shutting down")
        work_dir = self._folder / str(next(self._numbers))
        program = await asyncio.to_thread(
            EngineProcess,
            work_dir,
            template,
            path,
            stage_program.config,
            stage_program.params,
            clock=resources.clock.boot_s,
            gpus=gpus,
            cache=find_stage_cache(resources, stage_program),
        )
        self._running[model] = _RunningEngine(program, template, stage_program.params)
        return self._running[model]

    async def _free_engine_slot(self, model: str) -> None:
        """Stop this model's old engine and any finished engines. At the limit, also stop the longest-idle engine.

        That ends no game, because each request contains all moves.
        """
        other_models = [name for name, engine in self._running.items() if name != model and engine.program.is_running]
        to_stop = [name for name in self._running if name not in other_models]
        if len(other_models) >= MAX_PROGRAMS:
            to_stop.append(min(other_models, key=lambda name: self._running[name].get_replacement_rank()))
        for name in to_stop:
            async with self._running[name].request_lock:  # The requests that have the engine get their moves first.
                program = self._running.pop(name).program
                program.close()
            await asyncio.to_thread(program.wait_for_exit)

"""`PlayedGames`: has programs of this node answer people who play against models.

They take no slot: there are at most two, and each ends when nobody has played for a while.
"""

from __future__ import annotations

import asyncio
import itertools
import shutil
from functools import partial
from pathlib import Path

from msgspec import Struct, field

from executors.agent.context import AgentContext
from executors.agent.interactive.engine_process import GameProgram
from executors.agent.interactive.single_flight import SharedAnswers
from executors.agent.interactive.stage_programs import NoProgram, bring, find
from executors.engines.protocol import NoTurn, Turn
from statemachine.replica import ReplicaError
from statemachine.settings.templates import Template

#: programs that run at a time, moves that are waited for, and answers that are kept for whoever comes back for them
PROGRAMS, WAITING, REMEMBERED = 2, 16, 16
#: a program that was not asked for so long makes room for another model
SPARE_S = 30.0
BUILT_IN = Template(argv=("{python}", "-m", "executors.workloads.play", "{config}", "{model}"))


class TooManyPlayed(Exception):  # noqa: N818 - an answer
    """Others play on this node; another one can be asked, or this one a little later."""


class _Running(Struct):
    """A program, what it was made of, and who asks it now."""

    program: GameProgram
    template: Template
    params: dict[str, str]
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    def spare(self, now_s: float) -> bool:
        """Whether another model may have its place."""
        return not self.turn.locked() and now_s - self.program.used_s >= SPARE_S


class PlayedGames:
    """Belongs to the event loop of the agent whose context it has."""

    def __init__(self, context: AgentContext) -> None:
        self._context = context
        self._folder: Path = context.data_dir / "played"
        shutil.rmtree(self._folder, ignore_errors=True)  # of a node that was killed
        self._numbers = itertools.count()
        #: by the digest of the model
        self._running: dict[str, _Running] = {}
        self._starting = asyncio.Lock()
        self._answers = SharedAnswers[tuple[str, int, tuple[str, ...]], tuple[Turn, ...]](REMEMBERED)
        self._closed = False

    def close(self) -> None:
        """End the programs."""
        self._closed = True
        for one in self._running.values():
            one.program.close()

    async def play(self, model: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        """The position after these moves, and those after each move of the model until `player` is to move.

        Raises BadMove, NoTurn and TooManyPlayed, and TimeoutError when it takes longer: whoever asks again gets it.
        """
        question = model, player, moves
        if question not in self._answers and self._answers.waiting >= WAITING:
            raise TooManyPlayed(f"{WAITING} moves are being thought about on this node")
        found = await self._answers.get(question, partial(self._play, *question), within_s)
        self._answers.forget(question)  # its program may be another one when the same is asked again
        return found

    async def _play(self, model: str, player: int, moves: tuple[str, ...]) -> tuple[Turn, ...]:
        async with self._starting:
            running = await self._program(model)
        async with running.turn:
            return await asyncio.to_thread(running.program.play, moves, player)

    async def _program(self, model: str) -> _Running:
        """The program that plays a model, which begins where none does. Raises NoTurn and TooManyPlayed."""
        context = self._context
        try:
            found = await context.read(lambda state: find(state, "play", "model", model, BUILT_IN))
            template, path = await bring(context, found, model)
        except (NoProgram, ReplicaError) as error:
            raise NoTurn(str(error)) from error
        known = self._running.get(model)
        if known and known.program.runs and (known.template, known.params) == (template, found.params):
            return known
        await self._make_room(model)
        if self._closed:
            raise NoTurn("this node is leaving")
        place = self._folder / str(next(self._numbers))
        program = await asyncio.to_thread(
            GameProgram, place, template, path, found.config, found.params, clock=context.clock.boot_s
        )
        self._running[model] = _Running(program, template, found.params)
        return self._running[model]

    async def _make_room(self, model: str) -> None:
        """End what this model had, what nobody uses, and, where that is not enough, what was not used for a while."""
        now_s = self._context.clock.boot_s()
        others = [name for name, one in self._running.items() if name != model and one.program.runs]
        ending = [name for name in self._running if name not in others]
        if len(others) >= PROGRAMS:
            longest = min(others, key=lambda name: self._running[name].program.used_s)
            if not self._running[longest].spare(now_s):
                raise TooManyPlayed(f"people play against {PROGRAMS} other models on this node")
            ending.append(longest)
        for name in ending:
            gone = self._running.pop(name).program
            gone.close()
            await asyncio.to_thread(gone.wait)

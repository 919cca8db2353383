"""Runs a template once in a thread, and streams what it does."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import threading
from collections.abc import AsyncGenerator, Callable
from pathlib import Path

import msgspec

from executors.agent.interactive.trial import Trial, TrialError
from executors.jobs.logs import tail_file
from ringrift_cluster.protocol.problems import BrokenOff
from ringrift_cluster.protocol.trials import Advanced, Ended, NotTried, Seen, Started, Try
from statemachine.settings.templates import Template

#: what is shown of each stream of the program
LINES, TAIL_BYTES = 100, 32 * 1024
LOOK_S = 0.5
#: a silent program is told of this often: clients and proxies give up on a connection that says nothing
BEAT_S = 10.0


class TemplateTrial:
    """One run of a template, in a thread that does not keep a node from leaving: the shim ends the program then."""

    def __init__(
        self, node_id: str, folder: Path, template: Template, body: Try, program_env_file: Path | None = None
    ) -> None:
        self._node_id = node_id
        self._folder = folder
        self._template = template
        self._body = body
        self._program_env_file = program_env_file
        self._stopped = threading.Event()
        self._seen = asyncio.Queue[Seen]()
        self._loop = asyncio.get_running_loop()
        self._thread = threading.Thread(target=self._run, name="trial", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def is_running(self) -> bool:
        return self._thread.is_alive()

    async def stop(self) -> None:
        """Have the program stopped as the cluster would stop it."""
        self._stopped.set()

    async def lines(self, closing: Callable[[], bool], beat_s: float = BEAT_S) -> AsyncGenerator[bytes, None]:
        """A line for each thing that happens; an empty one says that a silent program still runs."""
        quiet_s = 0.0
        while not closing():
            running = self.is_running()
            try:
                async with asyncio.timeout(LOOK_S):
                    one = await self._seen.get()
            except TimeoutError:
                if not running:
                    raise BrokenOff("the trial ended without a word; its node's log says why") from None
                quiet_s += LOOK_S
                if quiet_s >= beat_s:
                    quiet_s = 0.0
                yield b"" if quiet_s else b"\n"
                continue
            quiet_s = 0.0
            yield msgspec.json.encode(one) + b"\n"
            if isinstance(one, Ended | NotTried):
                return
        raise BrokenOff("this node is leaving")

    def _tell(self, one: Seen) -> None:
        # The loop is closed once the node has left, and nobody reads any more.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._seen.put_nowait, one)

    def _run(self) -> None:
        body = self._body
        inputs = {name: Path(path) for name, path in body.inputs.items()}
        try:
            shutil.rmtree(self._folder, ignore_errors=True)
            self._folder.mkdir(mode=0o700, parents=True)
            trial = Trial(
                self._folder,
                self._template,
                body.params,
                inputs,
                config=body.config,
                grace_s=body.grace_seconds,
                program_env_file=self._program_env_file,
            )
            self._tell(Started(self._node_id, str(trial.folder.path), trial.rendered.argv))
            report = trial.run(
                stop_after_s=body.stop_after_seconds,
                on_progress=lambda progress: self._tell(Advanced(progress)),
                interrupted=self._stopped.is_set,
            )
        except (TrialError, OSError) as error:
            self._tell(NotTried(str(error)))
            return
        said = {stream: tail_file(trial.folder.path, stream, LINES, TAIL_BYTES) for stream in ("stdout", "stderr")}
        self._tell(Ended(report, **said))

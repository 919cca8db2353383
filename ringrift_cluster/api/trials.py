"""Runs a job template once in a thread, and streams its progress."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import threading
from collections.abc import AsyncGenerator, Callable
from pathlib import Path

import msgspec

from executors.agent.interactive.trial import Trial, TrialError
from executors.agent.interactive.trial_gpus import describe_gpu_shortage
from executors.jobs.job_secrets import mask_job_secrets
from executors.jobs.logs import tail_file
from ringrift_cluster.protocol.problems import StreamInterrupted
from ringrift_cluster.protocol.trials import Advanced, Ended, NotTried, Seen, Started, Try
from statemachine.settings.templates import Template
from statemachine.types import Needs

#: Maximum number of lines and bytes that are returned from the end of the process's stdout and stderr.
TAIL_LINES, TAIL_BYTES = 100, 32 * 1024
POLL_INTERVAL_S = 0.5
#: Keep-alive interval while the process reports nothing. Clients and proxies close idle connections.
KEEPALIVE_INTERVAL_S = 10.0


class TemplateTrial:
    """One trial run of a template. Its daemon thread does not block node shutdown; the shim then stops the process."""

    def __init__(
        self,
        node_id: str,
        folder: Path,
        template: Template,
        body: Try,
        program_env_file: Path | None = None,
        gpus: tuple[str, ...] = (),
    ) -> None:
        self._node_id = node_id
        self._folder = folder
        self._template = template
        self._body = body
        self._program_env_file = program_env_file
        self._gpus = gpus
        self._stopped = threading.Event()
        self._events = asyncio.Queue[Seen]()
        self._loop = asyncio.get_running_loop()
        self._thread = threading.Thread(target=self._run_trial_and_publish_events, name="trial", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def is_running(self) -> bool:
        return self._thread.is_alive()

    async def stop(self) -> None:
        """Stop the process in the same way that the cluster stops a job."""
        self._stopped.set()

    async def stream_event_lines(
        self, closing: Callable[[], bool], keepalive_s: float = KEEPALIVE_INTERVAL_S
    ) -> AsyncGenerator[bytes]:
        """Yield one JSON line per trial event, and empty lines as keep-alives while the process runs."""
        idle_s = 0.0
        while not closing():
            running = self.is_running()
            try:
                async with asyncio.timeout(POLL_INTERVAL_S):
                    event = await self._events.get()
            except TimeoutError:
                if not running:
                    raise StreamInterrupted(
                        "the trial run ended without a result; see the node log for the cause"
                    ) from None
                idle_s += POLL_INTERVAL_S
                if idle_s >= keepalive_s:
                    idle_s = 0.0
                yield b"" if idle_s else b"\n"
                continue
            idle_s = 0.0
            yield msgspec.json.encode(event) + b"\n"
            if isinstance(event, Ended | NotTried):
                return
        raise StreamInterrupted("this node is shutting down")

    def _publish_event(self, event: Seen) -> None:
        # After the node has shut down, the event loop is closed and no client is reading.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._events.put_nowait, event)

    def _run_trial_and_publish_events(self) -> None:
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
                gpus=self._gpus,
            )
            shortage = describe_gpu_shortage(self._template.needs or Needs(), self._gpus, f"node {self._node_id}")
            warning = f"the template {shortage}" if shortage else ""
            self._publish_event(Started(self._node_id, str(trial.folder.path), trial.rendered.argv, warning))
            report = trial.run(
                stop_after_s=body.stop_after_seconds,
                on_progress=lambda progress: self._publish_event(Advanced(progress)),
                interrupted=self._stopped.is_set,
            )
        except (TrialError, OSError) as error:
            self._publish_event(NotTried(str(error)))
            return
        folder = trial.folder.path
        output_tails = {
            stream: mask_job_secrets(tail_file(folder, stream, TAIL_LINES, TAIL_BYTES), folder)
            for stream in ("stdout", "stderr")
        }
        self._publish_event(Ended(report, **output_tails))

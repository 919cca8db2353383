"""Starts the search processes of a self-play job, serves their network, and ends them together."""

from __future__ import annotations

import json
import os
import selectors
import signal
import socket
import subprocess
import sys
from collections.abc import Generator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from executors.engines.learner_parameters import SEARCH_PROCESSES
from executors.machine import cgroups
from executors.workloads.contract import EXIT_FAILED, EXIT_OK, StopSignal
from executors.workloads.evaluator import Network
from executors.workloads.games.base import AnyGame
from executors.workloads.shared_network import (
    Channel,
    Message,
    MessageKind,
    NetworkServer,
    Request,
    create_anonymous_file,
)

SEARCH_MODULE = "executors.workloads.selfplay_process"
MAX_PROCESSES = int(SEARCH_PROCESSES.maximum)
#: From this number of cores, the process that owns the network gets a core of its own. With fewer search processes, it
#: would leave most of that core idle.
INFERENCE_CORE_FROM = 5
#: The longest time before a stop request is passed on. A signal does not interrupt the wait for messages.
POLL_S = 0.1


def count_processes_for_cores(cores: int) -> int:
    """Return the number of search processes that use this many cores, together with the process that serves them."""
    processes = cores - 1 if cores >= INFERENCE_CORE_FROM else cores
    return min(processes, MAX_PROCESSES)


def count_job_cores() -> int:
    """Return the number of CPU slots that the node granted to this job, or 1 outside a job."""
    spec_path = os.environ.get("RINGRIFT_SPEC")
    spec = json.loads(Path(spec_path).read_bytes()) if spec_path else {}
    granted_slots: int = max(spec.get("cpu_slots", 1), 1)
    return min(granted_slots, cgroups.count_usable_cores())


class SearchProcessError(Exception):
    """A search process has failed. `exit_code` is the job's, from which the node recognizes a kill for memory."""

    def __init__(self, index: int, return_code: int) -> None:
        self.exit_code = 128 - return_code if return_code < 0 else EXIT_FAILED
        if return_code == -signal.SIGKILL:
            cause = "was killed by SIGKILL; if the machine ran out of memory, lower --batch or the job's cpu_slots"
        elif return_code < 0:
            cause = f"was terminated by signal {-return_code} ({signal.strsignal(-return_code)})"
        else:
            cause = f"exited with code {return_code}; its error is above"
        super().__init__(f"Self-play failed, because search process {index} {cause}.")


@dataclass(slots=True)
class _SearchProcess:
    index: int
    process: subprocess.Popen[bytes]
    channel: Channel
    assigned_games: int
    written_games: int = 0


def split_games(games: int, processes: int) -> list[range]:
    """Return the game numbers of each process."""
    return [range(games * index // processes, games * (index + 1) // processes) for index in range(processes)]


def run_search_processes(
    game: AnyGame, network: Network | None, arguments: Sequence[str], shares: Sequence[range], stop: StopSignal
) -> Generator[tuple[int, Message]]:
    """Run one process for each share of the games, and yield each report with the index of its process.

    `arguments` is the command line of the job, and `network` is None if its engine needs none. If one process is
    stopped, all are stopped. Raises SearchProcessError. No process outlives the generator.
    """
    with ExitStack() as cleanup:
        selector = cleanup.enter_context(selectors.DefaultSelector())
        running: dict[int, _SearchProcess] = {}
        for index, share in enumerate(shares):
            process, channel = _start_process(cleanup, game, arguments, index, len(shares))
            running[index] = _SearchProcess(index, process, channel, len(share))
            selector.register(channel.connection, selectors.EVENT_READ, running[index])
        server = NetworkServer(network) if network else None
        was_process_stopped = has_sent_stop = False
        while running:
            if not has_sent_stop and (was_process_stopped or stop.requested):
                has_sent_stop = True
                for searcher in running.values():
                    searcher.process.terminate()
            requests = []
            reports = []
            for key, _ in selector.select(0 if server and server.is_busy else POLL_S):
                searcher = key.data
                messages = searcher.channel.receive_messages()
                if messages is None:
                    selector.unregister(key.fileobj)
                    del running[searcher.index]
                    _require_clean_exit(searcher)
                    was_process_stopped |= searcher.written_games < searcher.assigned_games
                    continue
                for message in messages:
                    if message.kind == MessageKind.REQUEST:
                        requests.append(Request(searcher.channel, searcher.channel.take_next_slot(message.positions)))
                        continue
                    if message.kind == MessageKind.SHARD:
                        searcher.written_games += message.games
                    reports.append((searcher.index, message))
            if server:
                server.advance(requests)
            yield from reports


def _start_process(
    cleanup: ExitStack, game: AnyGame, arguments: Sequence[str], index: int, processes: int
) -> tuple[subprocess.Popen[bytes], Channel]:
    """Start a new interpreter. A fork would inherit the CUDA context, and is unsafe on macOS."""
    own_end, other_end = socket.socketpair()
    cleanup.enter_context(own_end)
    with other_end, os.fdopen(create_anonymous_file(), "rb") as memory:
        channel = Channel(game, own_end, memory.fileno())
        descriptors = (other_end.fileno(), memory.fileno())
        command = [sys.executable, "-m", SEARCH_MODULE, *map(str, (index, processes, *descriptors)), *arguments]
        # The node has set the thread limits of numerical libraries to the cores of the whole job.
        thread_limits = {name: "1" for name in (*os.environ, "OMP_NUM_THREADS") if name.endswith("_THREADS")}
        environment = os.environ | thread_limits | {"CUDA_VISIBLE_DEVICES": ""}
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, env=environment, pass_fds=descriptors)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    return process, channel


def _require_clean_exit(searcher: _SearchProcess) -> None:
    return_code = searcher.process.wait()
    # A stop signal terminates a process that is still importing its modules, or that is already exiting.
    if return_code not in (EXIT_OK, -signal.SIGTERM, -signal.SIGINT):
        raise SearchProcessError(searcher.index, return_code)

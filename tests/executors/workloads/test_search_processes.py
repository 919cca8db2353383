"""Self-play with several search processes that share one network."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import psutil
import pytest

from executors.machine import cgroups
from executors.workloads import devices, games, players, selfplay, shards, shared_network
from executors.workloads.contract import EXIT_FAILED, EXIT_OK, StopSignal
from executors.workloads.games.base import Array
from executors.workloads.nn import net
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.shared_network import (
    Channel,
    ChannelClosedError,
    NetworkServer,
    RemoteNetwork,
    Request,
    create_anonymous_file,
)
from tests.executors.workloads import programs
from tests.support.waiting import wait_until

LONG = pytest.mark.long("test-slow")
GAME = games.load("connect4_2p")
GPU = devices.Device("cuda", "cuda (test)")


class EchoNetwork:
    """Returns outputs that identify each observation, and records the size of each pass."""

    def __init__(self) -> None:
        self.pass_sizes: list[int] = []

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        self.pass_sizes.append(len(observation))
        cells = observation.reshape(len(observation), -1).astype(np.float32)
        return cells[:, : GAME.actions], cells[:, -GAME.players :]


def create_observations(count: int, seed: int) -> Array:
    return np.random.default_rng(seed).integers(100, size=(count, GAME.height, GAME.width), dtype=np.int8)


def assert_outputs_belong_to(outputs: tuple[Array, Array], observation: Array) -> None:
    for output, expected in zip(outputs, EchoNetwork()(observation), strict=True):
        np.testing.assert_array_equal(output, expected)


@pytest.fixture
def channel_pairs(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[tuple[Channel, Channel]]]:
    """The serving and the searching end of two channels with small slots. The second is created as on macOS."""
    monkeypatch.setattr(shared_network, "SLOT_BYTES", 1000)
    pairs = []
    for _ in range(2):
        descriptor = create_anonymous_file()
        assert os.fstat(descriptor).st_nlink == 0, "the memory would outlive a killed job"
        serving_socket, searching_socket = socket.socketpair()
        pairs.append((Channel(GAME, serving_socket, descriptor), Channel(GAME, searching_socket, descriptor)))
        os.close(descriptor)
        monkeypatch.delattr(os, "memfd_create", raising=False)
    yield pairs
    for serving, searching in pairs:
        serving.connection.close()
        searching.connection.close()


def receive_requests(channel: Channel) -> list[Request]:
    return [Request(channel, channel.take_next_slot(message.positions)) for message in channel.receive_messages() or ()]


def test_waiting_requests_share_one_pass_and_get_their_own_outputs(channel_pairs) -> None:
    first, second = (RemoteNetwork(searching) for _, searching in channel_pairs)
    batches = [create_observations(count, count) for count in (3, 5, 2)]
    waits = [first.submit(batches[0]), first.submit(batches[1]), second.submit(batches[2])]
    network = EchoNetwork()
    server = NetworkServer(network)
    server.advance([request for serving, _ in channel_pairs for request in receive_requests(serving)])
    assert server.is_busy
    server.advance([])
    assert not server.is_busy
    assert network.pass_sizes == [10]
    for wait, batch in reversed(list(zip(waits, batches, strict=True))):
        assert_outputs_belong_to(wait(), batch)


def test_batches_that_exceed_the_shared_memory_are_sent_in_parts(channel_pairs) -> None:
    serving, searching = channel_pairs[1]
    server = NetworkServer(EchoNetwork())

    def serve() -> None:
        while requests := receive_requests(serving):
            server.advance(requests)
            server.advance([])

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    remote = RemoteNetwork(searching)
    batches = [create_observations(count, count) for count in (5 * searching.slot_rows + 1, 1, searching.slot_rows)]
    waits = [remote.submit(batch) for batch in batches]
    for wait, batch in zip(waits, batches, strict=True):
        assert_outputs_belong_to(wait(), batch)
    searching.connection.close()
    thread.join()


def test_a_search_process_notices_that_the_main_process_has_ended(channel_pairs) -> None:
    serving, searching = channel_pairs[0]
    remote = RemoteNetwork(searching)
    wait = remote.submit(create_observations(1, 0))
    serving.connection.close()
    with pytest.raises(ChannelClosedError):
        wait()
    with pytest.raises(ChannelClosedError):
        remote.submit(create_observations(1, 0))


@pytest.mark.parametrize(
    ("slots", "cores", "device", "options", "expected"),
    [
        (8, 64, GPU, [], 7),
        (8, 4, GPU, [], 4),
        (2, 64, GPU, [], 2),
        (1, 64, GPU, [], 1),
        (0, 64, GPU, [], 1),
        (None, 64, GPU, [], 1),
        (128, 128, GPU, [], 32),
        (8, 64, GPU, ["--games=3"], 3),
        (8, 64, GPU, ["--processes=1"], 1),
        (8, 64, devices.CPU, [], 1),
    ],
)
def test_a_gpu_job_uses_its_granted_cores(tmp_path, monkeypatch, slots, cores, device, options, expected) -> None:
    monkeypatch.setattr(cgroups, "count_usable_cores", lambda: cores)
    monkeypatch.delenv("RINGRIFT_SPEC", raising=False)
    if slots is not None:
        (tmp_path / "spec.json").write_text(json.dumps({"cpu_slots": slots}))
        monkeypatch.setenv("RINGRIFT_SPEC", str(tmp_path / "spec.json"))
    args = selfplay.parser().parse_args(["--config=connect4_2p", *options])
    assert selfplay.choose_process_count(args, device) == expected


@pytest.fixture
def model(tmp_path: Path) -> Path:
    net.save(tmp_path / "model.pt", net.untrained(GAME, NetSpec(GAME.key, 8, 1), 1), 0)
    return tmp_path / "model.pt"


def read_games(job_dir: Path) -> dict[int, bytes]:
    """Return the positions of each game, after checking the shards against the job's result."""
    result = programs.result(job_dir)
    positions_by_game = {}
    for output in result["outputs"]:
        positions = shards.read_for(job_dir / "out" / output["path"], GAME)
        assert output["counts"] == {"games": positions.games, "positions": len(positions)}
        for number in np.unique(positions.game).tolist():
            assert number not in positions_by_game
            positions_by_game[number] = positions.observation[positions.game == number].tobytes()
    assert result["counts"]["games"] == len(positions_by_game)
    assert programs.progress(job_dir)[-1]["counts"].items() <= result["counts"].items()
    outcomes = [count for name, count in result["counts"].items() if name == "draws" or name.startswith("wins_seat_")]
    assert sum(outcomes) == result["counts"]["games"]
    assert result["counts"]["moves"] >= result["counts"]["positions"]
    return positions_by_game


@pytest.mark.parametrize("engine", ["diverse", pytest.param("random", marks=LONG)])
@pytest.mark.system
def test_processes_play_distinct_games_with_the_network_of_the_job(tmp_path: Path, model: Path, engine: str) -> None:
    options = ["--config=connect4_2p", f"--model={model}", f"--engine={engine}", "--simulations=2", "--shard-games=2"]
    for name, size in (("two", ["--games=9", "--processes=2"]), ("one", ["--games=4"])):
        assert selfplay.main([*options, *size, f"--job-dir={tmp_path / name}"], StopSignal()) == EXIT_OK
    shared_games = read_games(tmp_path / "two")
    assert sorted(shared_games) == list(range(9))
    assert len(set(shared_games.values())) == 9
    assert read_games(tmp_path / "one").items() <= shared_games.items()


@LONG
def test_an_error_of_the_network_ends_all_processes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    searchers = []

    def fail(observation: Array) -> tuple[Array, Array]:
        searchers.extend(child for child in psutil.Process().children() if "--processes=2" in child.cmdline())
        raise RuntimeError("CUDA error: uncorrectable ECC error encountered")

    monkeypatch.setattr(players, "network", lambda *_: fail)
    with pytest.raises(RuntimeError, match="ECC"):
        selfplay.main(
            ["--config=connect4_2p", "--engine=policy-only", "--processes=2", f"--job-dir={tmp_path}"], StopSignal()
        )
    assert [searcher.is_running() for searcher in searchers] == [False, False]


@pytest.fixture
def running_job(tmp_path: Path, model: Path) -> Iterator[tuple[subprocess.Popen[str], list[psutil.Process]]]:
    """A long job that has finished some games, and its two search processes."""
    options = ["--config=connect4_2p", f"--model={model}", "--games=100000", "--simulations=2", "--processes=2"]
    with programs.start(tmp_path, "selfplay", *options) as job:
        try:
            programs.wait_while_running(
                lambda: any(line["counts"]["games"] for line in programs.progress(tmp_path)), job
            )
            yield job, psutil.Process(job.pid).children()
        finally:
            job.kill()


def has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@LONG
@pytest.mark.parametrize("targets", [[0], [1], [0, 1, 2]], ids=["main", "searcher", "all"])
def test_sigterm_keeps_the_finished_games(tmp_path: Path, running_job, targets: list[int]) -> None:
    job, searchers = running_job
    for searcher in searchers:
        assert not any("libtorch" in mapping.path for mapping in searcher.memory_maps())
    reported_games = programs.progress(tmp_path)[-1]["counts"]["games"]
    for target in targets:
        [job, *searchers][target].terminate()
    assert programs.finish(job) == (EXIT_OK, "")
    assert programs.result(tmp_path)["stopped"]
    assert len(read_games(tmp_path)) >= reported_games
    assert all(map(has_ended, searchers))


@LONG
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSEGV])
def test_the_death_of_a_search_process_fails_the_job_with_its_signal(tmp_path: Path, running_job, number) -> None:
    job, searchers = running_job
    searchers[1].send_signal(number)
    exit_code, errors = programs.finish(job)
    assert (exit_code, len(errors.splitlines())) == (128 + number, 1)
    assert not (tmp_path / "result.json").exists()
    assert all(map(has_ended, searchers))


@LONG
def test_an_exception_in_a_search_process_fails_the_job(tmp_path: Path, running_job) -> None:
    job, searchers = running_job
    (tmp_path / "out").rename(tmp_path / "moved")
    (tmp_path / "out").touch()
    job.terminate()
    assert programs.finish(job)[0] == EXIT_FAILED
    assert all(map(has_ended, searchers))


@LONG
def test_the_search_processes_end_when_the_main_process_is_killed(running_job) -> None:
    job, searchers = running_job
    job.kill()
    wait_until(lambda: all(map(has_ended, searchers)), "the end of the search processes")

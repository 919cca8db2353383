"""Runs command lines in this process, each on the same cluster state and files, and reports what each one did."""

from __future__ import annotations

import asyncio
import io
import os
import random
import re
import shlex
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, NoReturn
from unittest.mock import Mock
from urllib.parse import unquote, urlencode, urlsplit

import click
import msgspec
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core import context, watch
from ringrift_cluster.client import client as client_module
from ringrift_cluster.client._steps import Send
from statemachine import snapshot_format
from statemachine.machine import StateMachine
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter, build_services

URL = "http://127.0.0.1:1"
ROOT_TOKEN = "root-token-of-the-sandbox"
#: In place of a stub's result: end the command, or call the real function.
STOP, CALL = object(), object()
#: Addresses of objects, names of temporary files, times of day, and the fingerprints of random keys.
_VARYING_TEXT = re.compile(r"0x[0-9a-f]+|/scratch/[\w.-]+|\d{4}-\d\d-\d\dT[\d:.]+|datetime\([^)]*\)|[0-9a-f]{64}")


@dataclass(frozen=True)
class Effects:
    """What a command has done. Its warnings do not count, and neither do the reads with which it prepares a write."""

    exit_code: int
    stdout: str
    #: The commands that the cluster has committed, the other requests, and the calls of stubs.
    actions: frozenset[str]
    #: The address and the token of each request.
    connections: frozenset[str]
    written_files: frozenset[str]


@dataclass(frozen=True)
class Refusal:
    message: str


@dataclass(frozen=True)
class _Response:
    status: int
    headers: dict[str, str]
    body: bytes

    def read(self) -> bytes:
        return self.body

    def iter_body_chunks(self) -> Iterator[bytes]:
        return iter([self.body] if self.body else [])

    def close(self) -> None:
        pass


class Sandbox:
    """A voter with the real API, and a working directory. The sandbox also replaces the client's connection pool."""

    def __init__(self, directory: Path, machine: StateMachine, event_loop: asyncio.AbstractEventLoop) -> None:
        self.directory = directory
        self.voter = FakeVoter("a", directory / "voter")
        self.voter.adopt(machine)
        #: The responses of the routes that need an agent, Raft or another node, by a pattern of the path.
        self.fixed_responses: Mapping[str, object] = {}
        self._app = create_app(build_services(self.voter, {"a": URL}, token=ROOT_TOKEN))
        self._event_loop = event_loop
        self._lock = threading.Lock()
        self._random = random.Random()
        self._delivers_writes = True
        self._snapshot = b""
        self._files: dict[str, int] = {}
        self._cached_reads: dict[str, _Response] = {}
        self._reads: set[str] = set()
        self._writes: set[str] = set()
        self._calls: set[str] = set()
        self._connections: set[str] = set()

    def prepare(self, *lines: str) -> None:
        """Run commands whose results all later commands start from."""
        for number, line in enumerate(lines):
            self._random.seed(f"{number} {line}")
            result = runner.invoke(app, shlex.split(line), catch_exceptions=False)
            assert result.exit_code == 0, f"{line}: {result.output}"
            self._cached_reads.clear()
        frozen = snapshot_format.freeze_state(self.voter.machine)
        snapshot = io.BytesIO()
        snapshot_format.write(frozen, snapshot_format.build_header(frozen, "memory", ("a",)), snapshot)
        frozen.release()
        self._snapshot = snapshot.getvalue()
        shutil.copytree(Path.cwd(), self.directory / "original", dirs_exist_ok=True)
        self._files = _list_files()
        self._restore_state()

    def run(self, words: Sequence[str], *, delivers_writes: bool = True) -> Effects | Refusal:
        """Run a command. Without `delivers_writes`, it ends at its first write, which the cluster never sees."""
        self._delivers_writes = delivers_writes
        self._random.seed(0)
        for records in (self._reads, self._writes, self._calls, self._connections):
            records.clear()
        result = runner.invoke(app, words, catch_exceptions=False)
        if self.voter.proposed:
            self._restore_state()
        written_files = self._restore_files()
        if result.exit_code in (1, 2, 3, 5) and not result.stdout:
            return Refusal(result.stderr)
        actions = frozenset(map(_mask_varying_text, (self._writes or self._reads) | self._calls))
        stdout = _mask_varying_text(result.stdout)
        return Effects(result.exit_code, stdout, actions, frozenset(self._connections), written_files)

    @contextmanager
    def stub_functions(self, results: Mapping[str, object]) -> Iterator[None]:
        """Record the calls of functions, which are named as `module:attribute`, and return the given results."""
        with pytest.MonkeyPatch.context() as patch:
            for name, result in results.items():
                function = resolve_name(name)
                stub = self._build_stub(name, function, result)
                patch.setattr(name.replace(":", "."), property(stub) if isinstance(function, property) else stub)
            yield

    def _build_stub(self, name: str, function: Callable[..., object], result: object) -> Callable[..., object]:
        def record_call(*args: object, **kwargs: object) -> object:
            values = [_describe_argument(value) for value in args]
            self._calls.add(f"{name} {values} {kwargs}")
            if result is STOP:
                self.interrupt_command()
            return function(*args, **kwargs) if result is CALL else result

        return record_call

    def interrupt_command(self, *_: object) -> NoReturn:
        """End the command as Ctrl-C would. The format of the output that would have followed counts as an effect."""
        params = click.get_current_context().params
        self._calls.add(f"interrupted, JSON: {params.get('as_json') or params.get('output_format') == 'json'}")
        raise KeyboardInterrupt

    def _restore_state(self) -> None:
        _, machine = snapshot_format.read_snapshot_stream(io.BytesIO(self._snapshot))
        self.voter.adopt(machine)
        self.voter.proposed.clear()
        self.voter._elapsed_ms = machine.state.now_ms

    def _restore_files(self) -> frozenset[str]:
        changed_names = frozenset(name for name, _ in _list_files().items() ^ self._files.items())
        for name in changed_names:
            if name in self._files:
                shutil.copy2(self.directory / "original" / name, name)
        for path in sorted(map(Path, changed_names - self._files.keys()), reverse=True):
            if path.is_dir() and not path.is_symlink():
                path.rmdir()
            else:
                path.unlink()
        return frozenset(map(_mask_varying_text, changed_names))

    def open(self, send: Send, read_s: float) -> _Response:
        """Record a request of the client, and answer it."""
        url = urlsplit(send.url)
        request = f"{send.method} {url.path}?{urlencode(send.params)}"
        with self._lock:
            # Any config is looked up among the projects, even if the command then drops it.
            if url.path != "/projects" or "projects" in click.get_current_context().command_path:
                self._connections.add(f"{url.netloc} {send.headers.get('authorization')}")
                self._reads.add(request)
            is_cacheable = send.method == "GET" and not self.voter.proposed
            if is_cacheable and request in self._cached_reads:
                return self._cached_reads[request]
            earlier_count = len(self.voter.proposed)
            is_delivered = send.method == "GET" or self._delivers_writes
            response = None if self._is_waiting_request(send) or not is_delivered else self._respond(send)
            if commands := self.voter.proposed[earlier_count:]:
                self._writes.update(map(repr, commands))
            elif send.method != "GET":
                self._writes.add(f"{request} {send.headers.get('request-id')} {send.body!r}")
            if response is None:
                self.interrupt_command()
            if is_cacheable:
                self._cached_reads[request] = response
            return response

    def close(self) -> None:
        pass

    def _is_waiting_request(self, send: Send) -> bool:
        """Return whether the response would wait for something that never happens in the sandbox."""
        is_future_index = int(send.params.get("index", 0)) > self.voter.machine.index
        return is_future_index or send.params.get("follow") == "true" or send.url.endswith("/workload/try")

    def _respond(self, send: Send) -> _Response:
        path = urlsplit(send.url).path
        for pattern, value in self.fixed_responses.items():
            if re.fullmatch(pattern, path):
                return _Response(200, {}, msgspec.json.encode(value))
        return self._event_loop.run_until_complete(self._call_app(send, path))

    async def _call_app(self, send: Send, path: str) -> _Response:
        body = send.body or b""
        headers = {**send.headers, "host": "127.0.0.1", "authorization": f"Bearer {ROOT_TOKEN}"}
        headers |= {"content-length": str(len(body)), "accept-encoding": "identity"}
        scope = {
            "type": "http",
            "scheme": "http",
            "method": send.method,
            "path": unquote(path),
            "query_string": urlencode(send.params).encode(),
            "headers": [(name.lower().encode(), value.encode()) for name, value in headers.items()],
            "client": ("127.0.0.1", 2),
            "server": ("127.0.0.1", 1),
        }
        incoming: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        incoming.put_nowait({"type": "http.request", "body": body})
        outgoing: list[Any] = []

        async def collect_message(message: Any) -> None:
            outgoing.append(message)

        await self._app(scope, incoming.get, collect_message)
        start, *parts = outgoing
        response_headers = {name.decode(): value.decode() for name, value in start["headers"]}
        return _Response(start["status"], response_headers, b"".join(part.get("body", b"") for part in parts))


def _describe_argument(value: object) -> object:
    """A client stands for its address and token."""
    if isinstance(value, client_module.Client):
        return value.session.current_url, value.session._build_request_headers(None)
    return value


def _mask_varying_text(text: str) -> str:
    return _VARYING_TEXT.sub("*", text)


def _list_files() -> dict[str, int]:
    """Return the modification time of each file in the working directory, and 0 for each directory."""
    files = {}
    for parent, directory_names, file_names in os.walk("."):
        files |= {f"{parent}/{name}": 0 for name in directory_names}
        files |= {f"{parent}/{name}": Path(parent, name).lstat().st_mtime_ns for name in file_names}
    return files


@contextmanager
def open_sandbox(directory: Path, machine: StateMachine) -> Iterator[Sandbox]:
    """Yield a sandbox without a network, in which time stands still, chance repeats and each wait is interrupted."""
    for name in ("voter", "work", "scratch"):
        (directory / name).mkdir()
    with closing(asyncio.new_event_loop()) as event_loop, pytest.MonkeyPatch.context() as patch:
        sandbox = Sandbox(directory, machine, event_loop)
        patch.chdir(directory / "work")
        patch.setenv("RINGRIFT_API", URL)
        patch.setenv("RINGRIFT_AUTH_TOKEN", ROOT_TOKEN)
        patch.setenv("RINGRIFT_DATA_DIR", "local-run")
        patch.setattr(tempfile, "tempdir", str(directory / "scratch"))
        patch.setattr(client_module, "HttpConnectionPool", lambda *_, **__: sandbox)
        patch.setattr(socket.socket, "connect", Mock(side_effect=AssertionError("the sandbox has no network")))
        patch.setattr(context, "RETRY_S", 0.0)
        now_ns = time.time_ns()
        patch.setattr(time, "time_ns", lambda: now_ns)
        patch.setattr(time, "time", lambda: now_ns / 1e9)
        patch.setattr(os, "urandom", sandbox._random.randbytes)
        patch.setattr(random, "_urandom", sandbox._random.randbytes)
        for module in (time, watch):
            patch.setattr(module, "sleep", sandbox.interrupt_command)
        yield sandbox
        event_loop.run_until_complete(event_loop.shutdown_default_executor())

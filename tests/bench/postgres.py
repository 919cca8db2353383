"""Reference benchmark for the queue: the same add-claim-complete cycle on PostgreSQL with pgqueuer, in batches of 100.

    python -m tests.bench postgres

A primary and two standbys run on loopback in temporary data directories. Each commit waits until it is on disk on the
primary and one standby (`synchronous_standby_names = 'ANY 1 (...)'`), just as our commands wait for two of three
voters. The benchmark calls pgqueuer's queries directly, with the same batch size and worker count as ours, because
pgqueuer's worker loop would only be slower.
"""

from __future__ import annotations

import asyncio
import importlib.util
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path

from tests.bench.cluster import BATCH, CYCLERS
from tests.bench.results import Results
from tests.support.node_processes import free_ports
from tests.support.waiting import wait_until

PAYLOAD = b"x" * 160
STANDBYS = ("standby1", "standby2")


def programs() -> Path | None:
    """Return Debian's directory of PostgreSQL server binaries, preferring the newest version."""
    found = shutil.which("initdb")
    places = [Path(found).resolve().parent] if found else []
    places += sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    return next((place for place in places if (place / "initdb").exists() and (place / "postgres").exists()), None)


def somebody() -> str | None:
    """Return the user to run PostgreSQL as when this process is root, because PostgreSQL refuses to run as root."""
    if os.geteuid() != 0:
        return None
    names = {entry.pw_name for entry in pwd.getpwall()}
    return "postgres" if "postgres" in names else "nobody"


def run(results: Results, seconds: float = 4.0) -> None:
    place = programs()
    if place is None:
        results.not_measured("PostgreSQL is not installed (Debian: postgresql)")
        return
    if importlib.util.find_spec("pgqueuer") is None or importlib.util.find_spec("asyncpg") is None:
        results.not_measured("pgqueuer is not installed (pip install -e '.[bench]')")
        return
    with servers(place) as port:
        asyncio.run(_cycles(results, port, seconds))


@contextmanager
def servers(place: Path) -> Iterator[int]:
    """Start a primary with two quorum standbys and yield the primary's port."""
    user = somebody()
    names = ("primary", *STANDBYS)
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    with tempfile.TemporaryDirectory() as folder, ExitStack() as running:
        if user:
            os.chown(folder, pwd.getpwnam(user).pw_uid, -1)

        def do(program: str, *arguments: str) -> None:
            command = [str(place / program), *arguments]
            done = subprocess.run(command, user=user, cwd=folder, capture_output=True, text=True, check=False)
            assert done.returncode == 0, f"{program} failed: {done.stderr}"

        def start(name: str) -> None:
            options = {
                "fsync": "on",
                "synchronous_commit": "on",
                "unix_socket_directories": folder,
                "synchronous_standby_names": f"ANY 1 ({', '.join(STANDBYS)})" if name == "primary" else "",
            }
            words = [word for option, value in options.items() for word in ("-c", f"{option}={value}")]
            command = [str(place / "postgres"), "-D", name, "-p", str(ports[name]), "-h", "127.0.0.1", *words]
            log = running.enter_context(Path(folder, f"{name}.log").open("wb"))
            server = subprocess.Popen(command, user=user, cwd=folder, stdout=log, stderr=log)
            running.callback(server.wait, 30)
            # SIGINT requests a fast shutdown, which does not wait for clients or standbys.
            running.callback(server.send_signal, signal.SIGINT)

        do("initdb", "-D", "primary", "-A", "trust", "-U", "bench", "--no-instructions")
        start("primary")
        where = f"host=127.0.0.1 port={ports['primary']} user=bench"
        wait_until(lambda: ready(place, ports["primary"]), "the primary answers")
        for name in STANDBYS:
            # -R saves the connection settings for the primary, including the standby name used for the quorum.
            do(
                "pg_basebackup",
                "-D",
                name,
                "-d",
                f"{where} application_name={name}",
                "-X",
                "stream",
                "-c",
                "fast",
                "-R",
            )
            start(name)
        yield ports["primary"]


def ready(place: Path, port: int) -> bool:
    answer = subprocess.run([place / "pg_isready", "-q", "-h", "127.0.0.1", "-p", str(port)], check=False)
    return answer.returncode == 0


async def _cycles(results: Results, port: int, seconds: float) -> None:
    import asyncpg
    from pgqueuer.db import AsyncpgDriver
    from pgqueuer.ports.repository import EntrypointExecutionParameter
    from pgqueuer.queries import Queries

    connections = [
        await asyncpg.connect(host="127.0.0.1", port=port, user="bench", database="postgres") for _ in range(CYCLERS)
    ]
    quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum' AND state = 'streaming'"
    deadline = time.monotonic() + 30
    while await connections[0].fetchval(quorum) < len(STANDBYS):
        assert time.monotonic() < deadline, "the standbys do not follow the primary"
        await asyncio.sleep(0.05)
    await Queries(AsyncpgDriver(connections[0])).install()

    async def worker(number: int, deadline: float) -> int:
        queries = Queries(AsyncpgDriver(connections[number]))
        name, who = f"cycle{number}", uuid.uuid4()
        asked = {name: EntrypointExecutionParameter(concurrency_limit=0)}
        done = 0
        while time.perf_counter() < deadline:
            await queries.enqueue([name] * BATCH, [PAYLOAD] * BATCH, [0] * BATCH)
            jobs = await queries.dequeue(BATCH, asked, who, None, timedelta(seconds=300))
            assert len(jobs) == BATCH, f"{len(jobs)} jobs were taken"
            await queries.log_jobs([(job, "successful", None) for job in jobs])
            done += BATCH
        return done

    await asyncio.gather(*(worker(n, time.perf_counter() + 0.5) for n in range(CYCLERS)))
    began = time.perf_counter()
    done = sum(await asyncio.gather(*(worker(n, began + seconds) for n in range(CYCLERS))))
    rate = done / (time.perf_counter() - began)
    results.record("postgres.cycles_per_s", rate)
    print(f"postgres, two quorum standbys: batches of {BATCH} from {CYCLERS} workers: {rate:,.0f} cycles/s")
    for connection in connections:
        await connection.close()

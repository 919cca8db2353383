"""The parts of the upgrade tests: the source of an earlier release, and a load that verifies its own results."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import msgspec

from ringrift_cluster.client import Client, NewWork
from statemachine.schema.work import OPEN_WORK
from statemachine.settings.templates import Template
from tests.support.waiting import wait_until
from tests.system.chaos.checks import lives, miscounted
from tests.system.chaos.run import PROGRAM

ROOT = Path(__file__).parents[2]
#: The number of items that are queued or running at any time.
IN_FLIGHT = 12
SECONDS = ("0.3", "1", "2.5", "6")
#: Records its start in the first file, and runs for as long as the second file exists.
LONG_JOB_SCRIPT = 'echo started >> "$0"; while [ -e "$1" ]; do sleep 0.5; done'


def unpack(commit: str, into: Path) -> Path:
    """Extract the source tree of a commit. Raise SystemExit if the installed packages are incompatible with it."""
    into.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, capture_output=True).stdout
    subprocess.run(["tar", "x", "-C", into], input=archive, check=True)
    tried = subprocess.run(
        [sys.executable, "-m", "ringrift_cluster", "--version"], cwd=into, capture_output=True, text=True
    )
    if tried.returncode:
        sys.exit(f"{commit} does not run with the packages that are installed here:\n{tried.stderr}")
    return into


class UpgradeLoad:
    """A stream of short jobs, and one long job that runs throughout. Every start of a program is recorded in a file."""

    def __init__(self, client: Client, folder: Path) -> None:
        self._client = client
        self._folder = folder
        self._marks = folder / "marks"
        self._long_job_starts = folder / "long-job-starts"
        self._acknowledged: list[str] = []
        self._stop = threading.Event()
        self._submitter: Future[None] = Future()

    @contextmanager
    def run(self, connect: Callable[[], Client]) -> Iterator[None]:
        """Keep the cluster busy during the block. `connect` creates the client of the background thread."""
        program = ("{python}", "-I", "-S", str(PROGRAM), str(self._marks), "{work}", "{seconds}", "plain")
        # A job fails unless it gets the value of its variable, which moves when the feature level is raised.
        argv = ("sh", "-c", '[ "$KEY" = "key-of-$0" ] && exec "$@"', "{work}", *program)
        template = Template(argv, {"KEY": "key-of-{work}"}, require_outputs=("games",), require_counts=("games",))
        self._client.change_setting("template/marked", template)
        with self._run_long_job(), connect() as client, ThreadPoolExecutor(1) as pool:
            self._submitter = pool.submit(self._submit_items, client)
            try:
                self.wait_for_progress()
                yield
            finally:
                self._stop.set()
        self._submitter.result()

    @contextmanager
    def _run_long_job(self) -> Iterator[None]:
        keep_running = self._folder / "long-job-runs"
        argv = ("sh", "-c", LONG_JOB_SCRIPT, str(self._long_job_starts), str(keep_running))
        self._client.change_setting("template/long", Template(argv=argv))
        keep_running.touch()
        try:
            self._client.work_add(NewWork(work_id="long", work_type="export", template="long"))
            wait_until(self._long_job_starts.exists, "the long job to start", 90.0)
            yield
            assert self._client.work("long").work.status == "running"
        finally:
            keep_running.unlink()

    def _submit_items(self, client: Client) -> None:
        while not self._stop.wait(0.2):
            for _ in range(IN_FLIGHT - _count_open_items(client)):
                number = len(self._acknowledged)
                work_id = f"w{number}"
                item = NewWork(
                    work_id=work_id,
                    work_type="selfplay",
                    config="hex8_2p",
                    template="marked",
                    params={"seconds": SECONDS[number % len(SECONDS)]},
                )
                client.work_add(item)
                self._acknowledged.append(work_id)

    def wait_for_progress(self, items: int = 1) -> None:
        """Wait until the given number of further items have completed."""

        def count_completed_items() -> int:
            assert not self._submitter.done(), self._submitter.exception()
            return self._client.status().work_queue.by_status.get("completed", 0)

        goal = count_completed_items() + items
        wait_until(lambda: count_completed_items() >= goal, f"{goal} completed items", 120.0)

    def assert_every_item_ran_once(self) -> None:
        """Wait for the remaining items. Each acknowledged item must have one job, one start and one counted result."""
        wait_until(lambda: not _count_open_items(self._client), "all items to end", 120.0)
        tables = msgspec.json.decode(msgspec.json.encode(self._client.dump().tables))
        # A restarting voter loses the jobs that it has not started. The marks below prove that they did not start.
        jobs = [job for job in tables["jobs"].values() if job["actual"] != "lost" or not job.get("full_lease_ms")]
        unsuccessful_jobs = [job for job in jobs if job["actual"] != "succeeded"]
        assert not unsuccessful_jobs, unsuccessful_jobs
        job_counts = Counter(job["work"] for job in jobs)
        assert {job_counts[work_id] for work_id in (*self._acknowledged, "long")} == {1}

        marks = self._marks.read_text().splitlines()
        starts = [mark.split()[0] for mark in marks if mark.endswith(" start")]
        assert Counter(starts) == Counter(self._acknowledged)
        assert self._long_job_starts.read_text() == "started\n"
        assert miscounted(self._acknowledged, tables, lives(marks)) == []


def _count_open_items(client: Client) -> int:
    by_status = client.status().work_queue.by_status
    return sum(by_status.get(status, 0) for status in OPEN_WORK)

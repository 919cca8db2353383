"""Compares the dashboard of real nodes with independent sources: the system, the displayed text and a killed node."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest

from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until
from tests.system.dashboard.page import DIALOG, Page

pytestmark = [pytest.mark.long("test-dashboard"), pytest.mark.cluster]

#: Colours, a redrawn progress bar, a hyperlink and backspaces, and then more matches than a search returns.
PRINT_DECORATED_LINES = r"""
import sys
print("epoch \x1b[32m3\x1b[0m finished")
print("upload 10%\rupload \x1b[1m100%\x1b[0m")
print("see \x1b]8;;file:///report\x1b\\the report\x1b]8;;\x1b\\ now")
print("step 1\b2 done")
print(("filler " * 1000 + "\n") * 200, file=sys.stderr, end="")
"""
#: The idle scheduling class leaves the CPU to any other process.
BUSY_LOOP = ("chrt", "--idle", "0", "sh", "-c", "while :; do :; done")


@contextmanager
def keep_all_cpus_busy() -> Iterator[None]:
    loops = [subprocess.Popen(("taskset", "-c", str(cpu), *BUSY_LOOP)) for cpu in os.sched_getaffinity(0)]
    try:
        yield
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    nodes = TestCluster(tmp_path, voters=1, followers=1)
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.stop()


def run_command(node: NodeProcess, work_id: str, argv: Sequence[str], status: str) -> str:
    """Submit a command, wait until its work item has a status, and return its job."""
    node.post("/commands", {"work_id": work_id, "argv": argv}).raise_for_status()
    wait_until(lambda: node.get(f"/work/{work_id}")["work"]["status"] == status, f"{work_id} to be {status}", 60)
    return f"{work_id}.1"


def read_df_percent(node: NodeProcess) -> int:
    output = subprocess.check_output(["df", "--output=pcent", node.folder], text=True)
    return int(output.split()[-1].removesuffix("%"))


def test_cpu_and_disk_use_are_those_of_the_system(page: Page, tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=1, followers=0)
    try:
        # The loops run throughout the node's first measurement.
        with keep_all_cpus_busy():
            cluster.start()
            node = cluster.nodes["v1"]
            load = wait_until(lambda: node.get("/peers/v1")["peer"].get("load"), "the first measurement", 60)
        assert load["cpu_busy_percent"] >= 90 * len(os.sched_getaffinity(0)) / (os.cpu_count() or 1)
        page.open(f"{node.url}/#nodes")
        page.wait_for_text("CPU ", "main tbody")
        # Other processes can change the disk's use, and the node measures again after a minute.
        page.wait_for_condition(lambda: f"disk {read_df_percent(node)} %" in page.text("main tbody"), "the use in df")
        page.follow_link("#node/v1")

        def shows_reported_cpu_use() -> bool:
            percent = node.get("/peers/v1")["peer"]["load"]["cpu_busy_percent"]
            return page.numbers('a[href$="cpu_busy"] .value') == [percent]

        page.wait_for_condition(shows_reported_cpu_use, "the CPU use that the node has reported")
    finally:
        cluster.stop()


def test_a_search_finds_every_displayed_line_and_nothing_else(page: Page, cluster: TestCluster) -> None:
    voter = cluster.nodes["v1"]
    argv = (sys.executable, "-c", PRINT_DECORATED_LINES)
    address = f"{voter.url}/#job/{run_command(voter, 'decorated', argv, 'completed')}"
    page.open(address)
    displayed_lines = page.wait_for("#log-stdout pre").splitlines()
    assert displayed_lines == ["epoch 3 finished", "upload 100%", "see the report now", "step 2 done"]
    assert tuple(shlex.split(page.text("#execution .command"))) == argv
    for line in displayed_lines:
        page.open(f"{address}?stream=stdout&search={quote(line)}")
        page.wait_for_text(line, "#log-stdout mark")
        assert page.text("#log-stdout pre").splitlines() == [line]
    for hidden_text in ("upload 10%", "[32m", "file:///report"):
        assert not httpx.get(f"{voter.url}/jobs/decorated.1/log", params={"search": hidden_text}).text
    page.open(f"{address}?stream=stderr&search={quote('filler ' * 30)}")
    page.wait_for("#log-stderr mark")
    note, *matches = page.text("#log-stderr pre").splitlines()
    assert "filler" not in note
    assert page.numbers("#log-stderr h3") == [len(matches)]
    assert len(matches) < 200


def test_a_search_that_timed_out_is_repeated_only_on_request(page: Page, cluster: TestCluster) -> None:
    voter = cluster.nodes["v1"]
    address = f"{voter.url}/#job/{run_command(voter, 'slow', ('echo', 'needle'), 'completed')}?stream=stdout"
    page.open(address)
    page.wait_for("#log-stdout pre")
    # The first search gets its headers, and then times out while it waits for the body.
    page.run_script("""
        const real = fetch;
        Object.assign(window, { searches: 0, polls: 0 });
        window.fetch = async (path, options) => {
          polls += path.startsWith("status");
          if (!path.includes("search=needle") || ++searches > 1) return real(path, options);
          Object.defineProperty(options.signal, "aborted", { value: true });
          return new Response(new ReadableStream({ start: (stream) => stream.error(new Error("timed out")) }));
        };
    """)
    page.open(f"{address}&search=needle")
    page.wait_for("#log-stdout .bad button")
    assert page.count("#log-stdout header button") == 1
    poll_later = "const now = Date.now; Date.now = () => now() + 60_000; dispatchEvent(new Event('poll')); return polls"
    first_poll = page.run_script(poll_later)
    page.wait_for_condition(lambda: page.run_script(poll_later) > first_poll + 2, "further polls")
    assert page.run_script("return searches") == 1
    page.click("#log-stdout .bad button")
    page.wait_for("#log-stdout mark")


def test_a_job_stays_on_the_timeline_when_it_ends(page: Page, cluster: TestCluster, tmp_path: Path) -> None:
    voter, signal_file = cluster.nodes["v1"], tmp_path / "end"
    script = f"until [ -e {signal_file} ]; do sleep 0.1; done"
    job = run_command(voter, "brief", ("sh", "-c", script), "running")
    page.open(f"{voter.url}/#node/f1")
    page.wait_for(f'#node-jobs a[href="#job/{job}"]')
    assert page.count("#timeline title") == 1
    signal_file.touch()
    page.wait_for_condition(lambda: not page.count("#node-jobs li"), "the end of the job")
    assert page.count("#timeline title") == 1


def test_no_view_shows_the_job_of_a_killed_node_as_running(page: Page, cluster: TestCluster) -> None:
    voter = cluster.nodes["v1"]
    # The lease outlasts the test, so the job stays active.
    timing = st.Timing(heartbeat_ms=1_000, suspect_after_ms=4_000, lease_ms={"default": 3_600_000})
    voter.propose(ChangeSetting("timing", codec.encode(timing)))
    job = run_command(voter, "orphan", ("sleep", "600"), "running")
    page.open(f"{voter.url}/#job/{job}")
    page.wait_for('h1 [data-state="running"]')
    cluster.nodes["f1"].kill()
    page.wait_for('h1 [data-state="unreachable"]')
    places = {
        f"job/{job}": "#attempts",
        "jobs": "main tbody",
        "queue": "#active-jobs",
        "node/f1": "#node-jobs",
        "work/orphan": f"{DIALOG} table",
    }
    for view, selector in places.items():
        page.open(f"{voter.url}/#{view}")
        page.wait_for(f'{selector} [data-state="unreachable"]')
        assert not page.count(f'{selector} [data-state="running"]'), view
    for command in (("jobs", "list"), ("jobs", "show", job), ("work", "show", "orphan"), ("nodes", "show", "f1")):
        argv = [sys.executable, "-m", "ringrift_cluster", *command]
        output = subprocess.check_output(argv, text=True, env={**os.environ, "RINGRIFT_API": voter.url})
        assert re.search(rf"^{job}\b.* unreachable", output, re.MULTILINE), output

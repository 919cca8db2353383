"""Detection of a cloud provider's preemption notice, and its effect on running jobs."""

from __future__ import annotations

import asyncio
import contextlib
import http.server
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from functools import partialmethod
from pathlib import Path

import httpx
import psutil
import pytest
from msgspec.structs import replace as replace_struct

from executors.agent.heartbeat_sender import HeartbeatSender
from executors.machine import preemption_notice
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.preemption_notice import PreemptionNoticePoller
from statemachine.schema.jobs import Actual
from statemachine.schema.peers import PREEMPTED
from statemachine.schema.work import WorkStatus
from statemachine.types import PeerFacts
from tests.executors.agent.runner.steps.test_checkpoints import COUNTS
from tests.executors.agents import KEEPS_A_PART, OPTIONS, WAIT, build_python_template, run_agent_node
from tests.support.waiting import wait_until_async


@contextmanager
def metadata(status: int, text: str, name: str = "", google: bool = False) -> Iterator[tuple[str, list[str | None]]]:
    """Run a fake metadata server on loopback. Yield its URL and the provider-specific request headers it received.

    `name` is the machine name that the server reports. If `google` is true, the server responds like Google's.
    """
    flavors: list[str | None] = []

    class Answer(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            flavors.extend((self.headers.get("Metadata-Flavor"), self.headers.get("Metadata")))
            assert "authorization" not in self.headers
            about_name = self.path.startswith("/metadata/instance/compute/name?")
            self.send_response(status if not about_name else 200 if name else 404)
            if google:
                self.send_header("Metadata-Flavor", "Google")
            self.end_headers()
            self.wfile.write((name if about_name else text).encode())

        def log_message(self, *_: object) -> None:
            return

    with http.server.HTTPServer(("127.0.0.1", 0), Answer) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/preempted", flavors
        finally:
            server.shutdown()
            thread.join()


def test_a_file_that_appears_is_a_notice(tmp_path: Path) -> None:
    file = tmp_path / "terminate"
    notice = PreemptionNoticePoller(file)
    assert asyncio.run(notice.poll()) == ""
    file.write_text("in 120 s\nand more\n")
    assert asyncio.run(notice.poll()) == f"{PREEMPTED}: in 120 s"
    file.write_text("")
    assert str(file) in asyncio.run(notice.poll())


@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("sh -c 'echo action terminate; exit 0'", "action terminate"),
        ("true", "true"),
        ("sh -c 'echo no; exit 1'", ""),
        ("/no/such/program", ""),
    ],
)
def test_a_command_that_exits_with_0_is_a_notice(command: str, said: str) -> None:
    found = asyncio.run(PreemptionNoticePoller(command=command).poll())
    assert found.endswith(said) if said else found == ""


@pytest.mark.parametrize(
    ("status", "text", "said"),
    [
        (200, "TRUE", "TRUE"),
        (200, "FALSE", ""),
        (200, "", ""),
        (404, "not found", ""),
        (200, '{"action": 1}', "action"),
        (200, "NONE", ""),
        (200, "MIGRATE_ON_HOST_MAINTENANCE", ""),
        (200, "TERMINATE_ON_HOST_MAINTENANCE", "TERMINATE"),
        (200, "{}", ""),
        (200, "[]\n", ""),
    ],
)
def test_any_nonnegative_url_response_is_a_notice(status: int, text: str, said: str) -> None:
    with metadata(status, text) as (url, flavors):
        found = asyncio.run(PreemptionNoticePoller(url=url).poll())
    assert said in found if said else found == ""
    assert flavors == ["Google", "true"]


def azure(*events: tuple[str, str, str]) -> str:
    """Build an Azure response from (event type, machine, time) tuples."""
    listed = [
        {"EventId": "1", "EventStatus": "Scheduled", "EventType": kind, "Resources": [machine], "NotBefore": at}
        for kind, machine, at in events
    ]
    return json.dumps({"DocumentIncarnation": 1, "Events": listed}, indent=1)


#: A fixed date, because it appears in test IDs, which must match across test workers.
LATER = "Fri, 01 Jan 2100 00:00:00 GMT"


@pytest.mark.parametrize(
    ("events", "name", "said"),
    [
        ((), "gpu_0", ""),
        ((("Reboot", "gpu_0", LATER), ("Freeze", "gpu_0", LATER)), "gpu_0", ""),
        ((("Preempt", "gpu_0", LATER),), "gpu_0", f"Preempt {LATER}"),
        ((("Freeze", "gpu_0", LATER), ("Terminate", "GPU_0", "")), "gpu_0", "Terminate now"),
        ((("Redeploy", "gpu_0", LATER),), "gpu_0", "Redeploy"),
        ((("Preempt", "gpu_1", LATER),), "gpu_0", ""),
        ((("Preempt", "gpu_1", LATER),), "", "Preempt"),
    ],
)
def test_of_azures_events_only_the_end_of_this_machine_is_a_notice(
    events: tuple[tuple[str, str, str], ...], name: str, said: str
) -> None:
    with metadata(200, azure(*events), name) as (url, _):
        found = asyncio.run(PreemptionNoticePoller(url=url).poll())
    assert said in found if said else found == ""


def test_notice_includes_the_time_left_if_the_provider_gives_it() -> None:
    async def left(notice: PreemptionNoticePoller) -> float | None:
        assert await notice.poll()
        return notice.left_s

    with metadata(200, "TRUE", google=True) as (url, _):
        assert asyncio.run(left(PreemptionNoticePoller(url=url))) == 30.0
    soon = format_datetime(datetime.now(UTC) + timedelta(hours=1), usegmt=True)
    with metadata(200, azure(("Preempt", "gpu_0", soon)), "gpu_0") as (url, _):
        assert 3000 < (asyncio.run(left(PreemptionNoticePoller(url=url))) or 0) <= 3600
    amazon = json.dumps({"action": "terminate", "time": f"{datetime.now(UTC) + timedelta(hours=1):%Y-%m-%dT%H:%M:%SZ}"})
    assert 3000 < (asyncio.run(left(PreemptionNoticePoller(command=f"echo '{amazon}'"))) or 0) <= 3600
    for text in ("soon", '{"time": 5}', '{"time": "soon"}', '{"NotBefore": "soon"}'):
        assert asyncio.run(left(PreemptionNoticePoller(command=f"echo '{text}'"))) is None


def test_time_left_counts_from_first_detection_by_default(tmp_path: Path) -> None:
    file = tmp_path / "terminate"
    notice = PreemptionNoticePoller(file, lasts_s=120.0)

    async def go() -> None:
        file.touch()
        assert await notice.poll()
        assert notice.left_s == 120.0
        assert await notice.poll()
        assert notice.left_s < 120.0
        file.unlink()
        assert await notice.poll() == ""
        assert notice.left_s is None
        file.touch()
        assert await notice.poll()
        assert notice.left_s == 120.0

    asyncio.run(go())
    with metadata(200, "TRUE", google=True) as (url, _):
        longer = PreemptionNoticePoller(url=url, lasts_s=150.0)
        assert asyncio.run(longer.poll())
        assert longer.left_s == 150.0


class Amazon(http.server.BaseHTTPRequestHandler):
    """A fake Amazon metadata server that requires a token."""

    asked: list[str]
    token = "t1"
    #: Whether the token response reaches the client; inside a container it does not.
    reached = threading.Event()

    def do_PUT(self) -> None:
        self.asked.append(f"PUT {self.path}")
        assert self.headers["X-aws-ec2-metadata-token-ttl-seconds"]
        self.reached.wait()
        self.answer(200, self.token)

    def do_GET(self) -> None:
        self.asked.append("GET")
        known = self.headers.get("X-aws-ec2-metadata-token") == self.token
        self.answer(200 if known else 401, '{"action": "terminate", "time": "2100-01-01T00:00:00Z"}' if known else "")

    def answer(self, status: int, text: str) -> None:
        self.send_response(status)
        self.end_headers()
        with contextlib.suppress(OSError):
            self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        return


@contextmanager
def amazon() -> Iterator[tuple[str, type[Amazon]]]:
    handler = type("Handler", (Amazon,), {"asked": [], "reached": threading.Event()})
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", handler
        finally:
            handler.reached.set()
            server.shutdown()
            thread.join()


def test_amazons_notice_is_read_with_a_token_that_is_asked_for_when_it_is_needed() -> None:
    with amazon() as (url, server):
        server.reached.set()
        notice = PreemptionNoticePoller(url=f"{url}/latest/meta-data/spot/instance-action")
        for _ in range(2):
            assert "terminate" in asyncio.run(notice.poll())
            assert (notice.left_s or 0) > 1e6
        assert server.asked == ["GET", "PUT /latest/api/token", "GET", "GET"]
        server.token = "t2"  # the first one has expired
        assert "terminate" in asyncio.run(notice.poll())
        assert asyncio.run(PreemptionNoticePoller(url=f"{url}/mine").poll()) == ""
        assert server.asked[-1] == "GET", "only Amazon has tokens for anybody"


def test_token_timeout_is_reported_once_with_the_fix(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    # Only the request that is never answered gets a short time limit.
    monkeypatch.setattr(httpx.AsyncClient, "put", partialmethod(httpx.AsyncClient.put, timeout=0.05))
    with amazon() as (url, _):
        notice = PreemptionNoticePoller(url=f"{url}/latest/meta-data/spot/instance-action")
        for _ in range(2):
            assert asyncio.run(notice.poll()) == ""
    (message,) = caplog.messages
    assert "--http-put-response-hop-limit 2" in message


@pytest.mark.parametrize("how", ["sleep 600; true", "sleep 600 & exit 0"])
def test_a_command_that_does_not_answer_leaves_nothing_behind(
    how: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(preemption_notice, "QUERY_TIMEOUT_S", 0.3)
    command = f"sh -c 'cd {tmp_path}; {how}'"
    assert asyncio.run(PreemptionNoticePoller(command=command).poll()) == ""

    def left() -> list[int]:
        return [p.pid for p in psutil.process_iter(["cwd"]) if p.info["cwd"] == str(tmp_path)]

    asyncio.run(wait_until_async(lambda: not left()))


def test_unresponsive_url_is_not_a_notice() -> None:
    assert asyncio.run(PreemptionNoticePoller(url="http://127.0.0.1:1/none").poll()) == ""


@pytest.mark.parametrize(
    "url", ["http://me:se:cret@127.0.0.1:1/x?key=secret", "http://me:secret@127.0.0.1:port/?key=secret"]
)
def test_no_log_line_shows_the_password_or_key_of_a_url(url: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    assert asyncio.run(PreemptionNoticePoller(url=url).poll()) == ""
    assert "event=notice_not_asked" in caplog.text
    assert "cret" not in caplog.text


@pytest.mark.parametrize("url", ["http://[::1", "http://xn--/", "http://\x01/", "http://" + "a" * 70_000])
def test_invalid_url_is_not_a_notice_and_stops_nothing(url: str) -> None:
    assert asyncio.run(PreemptionNoticePoller(url=url).poll()) == ""


@pytest.mark.system
async def test_notice_stops_jobs_keeps_their_results_and_blocks_new_work(tmp_path: Path) -> None:
    file = tmp_path / "terminate"

    options = replace(OPTIONS, notice=PreemptionNoticePoller(file), notice_every_s=0.05)
    async with run_agent_node(tmp_path / "n1", options=options) as one:
        cluster = one.cluster
        cluster.change_setting("template/counts", build_python_template(COUNTS))
        cluster.change_setting("template/part", build_python_template(KEEPS_A_PART))
        cluster.add_work("counts", "counts")
        cluster.add_work("part", "part", work_type="selfplay")
        cluster.add_work("late", "counts")
        jobs = [cluster.place_work(work, "n1") for work in ("counts", "part")]
        for job in jobs:
            await one.wait_for_output(job.job, "up")
            await wait_until_async(lambda job=job: cluster.state.jobs[job.job].actual is Actual.RUNNING)
        file.write_text("soon")
        await wait_until_async(lambda: "soon" in cluster.state.peers["n1"].facts.not_ready)
        await wait_until_async(lambda: cluster.work("counts").status is WorkStatus.PENDING)
        await wait_until_async(lambda: cluster.work("part").status is WorkStatus.COMPLETED)
        assert cluster.work("part").counts == {"games": 2}
        (checkpoint,) = [row for row in cluster.state.artifacts.values() if row.kind == "checkpoint"]
        assert checkpoint.job == jobs[0].job
        file.unlink()
        await wait_until_async(lambda: not cluster.state.peers["n1"].facts.not_ready)
        job = cluster.place_work("late", "n1")
        await one.wait_for_output(job.job, "up")


async def test_a_program_that_does_not_end_in_half_of_the_time_left_is_ended_and_its_checkpoint_kept(
    tmp_path: Path,
) -> None:
    file = tmp_path / "terminate"

    class Short(PreemptionNoticePoller):
        async def poll(self) -> str:
            said = await super().poll()
            self.left_s = 2.0 if said else None
            return said

    stubborn = "import signal, time; signal.signal(15, signal.SIG_IGN); open('checkpoint/at', 'w').write('5'); " + WAIT

    options = replace(OPTIONS, notice=Short(file), notice_every_s=0.05)
    async with run_agent_node(tmp_path / "n1", options=options) as one:
        cluster = one.cluster
        cluster.change_setting("template/stubborn", replace_struct(build_python_template(stubborn), grace_ms=600_000))
        cluster.add_work("w", "stubborn")
        job = cluster.place_work("w", "n1")
        await one.wait_for_output(job.job, "up")
        file.write_text("soon")
        await wait_until_async(lambda: one.agent.runners[job.job, job.fence].stop_requests.stop_cause)
        cluster.advance_clock(1.1)
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.PENDING)
        assert [row.job for row in cluster.state.artifacts.values() if row.kind == "checkpoint"] == [job.job]


async def test_a_notice_that_is_withdrawn_leaves_a_full_disk_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "terminate"
    update_facts = HeartbeatSender.update_facts
    reasons = []

    def record_reason(sender: HeartbeatSender, facts: PeerFacts, *arguments: object, **keywords: object) -> None:
        reasons.append(facts.not_ready)
        update_facts(sender, facts, *arguments, **keywords)

    monkeypatch.setattr(HeartbeatSender, "update_facts", record_reason)
    full = FreeSpaceThreshold(percent=101.0, free_bytes=2**62)
    options = replace(OPTIONS, notice=PreemptionNoticePoller(file), notice_every_s=0.01, disk_floor=full)
    async with run_agent_node(tmp_path / "n1", options=options):
        file.write_text("soon")
        await wait_until_async(lambda: any("soon" in reason for reason in reasons))
        file.unlink()
        await wait_until_async(lambda: reasons[-1] and "soon" not in reasons[-1])
        assert "" not in reasons


async def test_finished_agent_uploads_nothing_and_stops_immediately(tmp_path: Path) -> None:
    file = tmp_path / "terminate"
    file.write_text("soon")
    async with run_agent_node(tmp_path / "n1", options=replace(OPTIONS, notice=PreemptionNoticePoller(file))) as one:
        await wait_until_async(lambda: one.agent.runtime.preemption_notice)
        await one.crash()
        await asyncio.wait_for(one.agent.stop(stop_jobs=True), 60)


async def test_a_silent_source_does_not_withdraw_the_notice_of_a_shutdown(tmp_path: Path) -> None:
    polled = asyncio.Event()

    class SilentSource(PreemptionNoticePoller):
        async def poll(self) -> str:
            polled.set()
            return ""

    options = replace(OPTIONS, notice=SilentSource(tmp_path / "terminate"), notice_every_s=0.01)
    async with run_agent_node(tmp_path / "n1", options=options) as node:
        node.agent.departure.set_final_notice("shutdown")
        polled.clear()
        await polled.wait()
        assert node.agent.runtime.preemption_notice == "shutdown"

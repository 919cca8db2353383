"""Tests of the dashboard's views against an in-memory cluster that is served over HTTP."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from hashlib import sha256
from itertools import product
from pathlib import Path

import httpx
import pytest
from selenium import webdriver

from executors.jobs.job_dir import JobDir
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.jobs import FailJob
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import AddWork, ClaimWork, PlaceWork
from statemachine.types import Evidence
from tests.ringrift_cluster.api.conftest import CONFIG, train_model
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import build_pair_result
from tests.support.waiting import wait_until
from tests.system.dashboard.page import DIALOG, Page

MARKUP = "<img src=x onerror=\"document.title='owned'\"><b>bold</b>"


@pytest.fixture
def url(services: Services, browser: webdriver.Chrome) -> Iterator[str]:
    with serve_app(create_app(services)) as url:
        yield url
        # An open dashboard would keep polling while the server shuts down.
        browser.get("about:blank")


def promote(replica: MemoryReplica, number: int, digest: str) -> None:
    """Train a model that beats the champion, and promote it."""
    champion = replica.live_state().index.champions[CONFIG]
    train_model(replica, number, digest)
    replica.advance_time(10_000)
    result = build_pair_result(f"{digest}@policy-only", f"{champion}@policy-only", wins=9, losses=1)
    evidence = Evidence(kind="operator", note="stronger")
    replica.commit_commands(
        RecordMatch(f"m-{number}", CONFIG, result),
        PromoteModel(config=CONFIG, model=digest, previous=champion, evidence=evidence),
    )


def test_the_home_page_shows_progress_utilization_and_cost(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(url)
    unrated = page.wait_for_text(CONFIG, "h1")
    promote(replica, 2, "a2" * 32)
    promote(replica, 3, "a3" * 32)
    page.open(f"{url}/?again")
    assert page.wait_for_text(CONFIG, "h1") != unrated
    assert "g2" in page.wait_for("[data-stage=gating] a[href^='#gating/']")
    assert CONFIG in page.text("#cost table")
    assert page.numbers("#at-work h2") == [0, 1]
    page.run_script("document.querySelector('.chart svg').focus()")
    page.press("ARROW_LEFT")
    assert "hex8_2p 1," in page.text(".reading"), "chart values are accessible by keyboard"
    page.wait_until_loaded()
    assert page.console_messages() == []


def test_chart_handles_zero_one_and_ten_thousand_points(page: Page, url: str) -> None:
    page.open(f"{url}/health")  # any document can import the module
    script = """
    const [count, done] = arguments
    import('./dashboard/chart.js').then(({ chart }) => {
      const points = Array.from({ length: count }, (_, n) => ({ x: (n + 0.5) * 1000, y: n % 7, error: 1 }))
      const options = { label: 'test', from: 0, to: 1000 * Math.max(count, 1), width: 800, empty: 'none yet' }
      const drawn = chart([{ name: 'a', points, stepped: true }], options)
      done([drawn.textContent, drawn.querySelectorAll('.mark').length, drawn.innerHTML.length])
    })
    """

    def draw(points: int) -> tuple[str, int, int]:
        text, marks, size = page.browser.execute_async_script(script, points)
        return text, marks, size

    assert "none yet" in draw(0)[0]
    assert ("none yet" in draw(1)[0], draw(1)[1]) == (False, 1)
    assert draw(10_000)[2] < 100_000, "at most one point is drawn per pixel column"


def test_unreachable_node_raises_an_alert_with_advice(page: Page, url: str, replica: MemoryReplica) -> None:
    replica.advance_time(60_000)
    page.open(url)
    assert "ringrift-node fleet update --restart" in page.wait_for_text("gpu-1", "#needs")
    assert page.numbers("#at-work > .dim") == [1], "the GPU of the unreachable node"


def test_a_node_that_is_not_the_leader_warns_of_the_last_tolerated_voter_failure(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    replica.reported_status = replace(replica.reported_status, role="voter", leader_id="b", voters=("a", "b", "gpu-1"))
    replica.advance_time(60_000)
    page.open(url)
    assert "gpu-1" in page.wait_for('#needs .bad:has(a[href="#cluster"])')
    assert "fleet update" not in page.text("#needs"), "a voter is not reported like a worker"


def test_unknown_name_in_url_shows_an_error_and_navigation_still_works(page: Page, url: str) -> None:
    for view, name in (("config", "%"), ("config", "nothing"), ("node", "%E0%A4%A")):
        page.open(f"{url}/#{view}/{name}")
        page.wait_for_text(name, f"#{view} h1")
        assert page.text("main .bad")
    page.follow_link("#queue", "nav")
    page.wait_for_text("sp-9", "#work-items")


def test_queue_view_shows_pending_items_jobs_and_events(page: Page, url: str) -> None:
    page.open(url)
    page.follow_link("#queue", "nav")
    page.wait_for_text("sp-9", "#work-items")
    page.wait_for('#active-jobs a[href="#job/sp-0.1"]')
    page.wait_for('#events li:has(.good) a[href^="#model/"]')  # the promotion
    page.follow_link("#nodes", "nav")
    page.wait_for_text("gpu-1", "#nodes")
    assert page.console_messages() == []


def test_changes_appear_without_a_reload(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait_for_text("sp-9", "#work-items")
    httpx.post(f"{url}/work/add", json={"work_type": "selfplay", "work_id": "made-just-now"}).raise_for_status()
    httpx.post(f"{url}/admin/pause", json={"paused": True, "reason": "power work"}).raise_for_status()
    # This is the only test that waits for the dashboard's own polling timer.
    page.wait_for("#controls .alert-count")
    page.refresh_until("made-just-now", "#work-items")
    page.click("#controls .alert-count")
    page.wait_for_text("power work", "#needs")


def test_wait_reason_disappears_when_the_item_starts(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#queue")
    page.wait_for_text("sp-9", "#work-items .reason")
    replica.commit_commands(PlaceWork("sp-9", "gpu-1", replica.live_state().peers["gpu-1"].incarnation))
    page.refresh_until("sp-9", "#active-jobs")
    assert "sp-9" not in page.text("#work-items .reason")


def test_dialog_opens_and_closes_with_the_keyboard(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait_for_text("sp-9", "#work-items")
    page.run_script("document.querySelector('#queue a[href=\"#work/sp-9\"]').focus()")
    page.press("ENTER")
    page.wait_for_text("sp-9", f"{DIALOG} h2")
    page.press("ESCAPE")
    assert page.run_script("return document.querySelector('dialog[open]')") is None
    assert page.run_script("return document.activeElement.textContent") == "sp-9"
    page.open(f"{url}/#job/sp-0.1")
    assert page.wait_for("#log-stderr .bad"), "the reason why the log is unavailable"


def test_a_dialog_opens_right_after_one_was_closed(page: Page, url: str) -> None:
    page.open(url)
    page.wait_until_loaded()
    closings = ("dialog.querySelector('header button').click()", "dialog.click()", "dialog.requestClose()")
    for closing, address in product(closings, ("#work/sp-0", "#work/sp-9")):
        page.run_script("location.hash = '#work/sp-9'")
        page.wait_for_text("sp-9", f"{DIALOG} h2")
        script = f"""
        const [address, done] = arguments, dialog = document.querySelector('dialog')
        dialog.addEventListener('close', () => done(location.hash), {{ once: true }})
        {closing}
        location.hash = address
        """
        assert page.browser.execute_async_script(script, address) == address
        page.wait_for_text(address.partition("/")[2], f"{DIALOG} h2")


def test_job_log_updates_while_the_job_runs(page: Page, url: str, replica: MemoryReplica, tmp_path: Path) -> None:
    log = JobDir(tmp_path, "sp-0.1", replica.live_state().jobs["sp-0.1"].fence).path / "stdout.log"
    log.parent.mkdir(parents=True)
    log.write_text("game 1: <b>won</b>\n")
    page.open(f"{url}/#job/sp-0.1")
    page.wait_for_text("game 1: <b>won</b>", "#log-stdout pre")
    with log.open("a") as file:
        file.write("game 2: lost\n")
    page.wait_for_text("game 2: lost", "#log-stdout pre")


def test_user_input_is_not_rendered_as_html(page: Page, url: str, replica: MemoryReplica) -> None:
    replica.commit_commands(
        DrainPeer(peer="gpu-1", drain=True, reason=MARKUP),
        AddWork(work="sp-m", work_type="selfplay", config=MARKUP[:64], params={MARKUP: MARKUP}, priority=90),
    )
    page.open(f"{url}/#nodes")
    page.wait_for_text("onerror", "#nodes")
    page.open(f"{url}/#queue")
    page.wait_for_text("<img", "#work-items")
    page.open(f"{url}/#work/sp-m")
    page.wait_for_text(MARKUP, DIALOG)
    assert page.run_script("return document.querySelectorAll('img, b').length") == 0
    assert "owned" not in page.browser.title


def test_node_view_shows_idle_reason_and_can_drain_and_undrain(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#nodes")
    page.wait_for_text("gpu-1", "#nodes")
    page.follow_link("#node/gpu-1")
    page.wait_for_text("gpu-1", "#node .lead")
    assert page.numbers("#allocation") == [0, 1], "allocated GPUs and all GPUs"
    replica.commit_commands(PlaceWork("sp-9", "gpu-1", replica.live_state().peers["gpu-1"].incarnation))
    page.refresh_until("sp-9", "#node-jobs")
    assert page.count(".timeline .bar")
    page.follow_link("#drain/gpu-1")
    page.submit("new disk")
    page.wait_for_text("new disk", DIALOG)
    assert replica.machine.state.peers["gpu-1"].draining
    page.submit("disk replaced")
    page.press("ESCAPE")
    page.wait_for_condition(lambda: "new disk" not in page.text("#node"), "the node to be shown as undrained")
    assert not replica.machine.state.peers["gpu-1"].draining
    events = replica.live_state().events.values()
    assert [event.detail["reason"] for event in events if event.kind == "PeerUndrained"] == ["disk replaced"]


def test_config_view_lists_generations_and_downloads_the_champion(
    page: Page, url: str, services: Services, replica: MemoryReplica
) -> None:
    weights = b"model weights"
    digest = sha256(weights).hexdigest()
    replica.advance_time(10_000)
    promote(replica, 2, "a2" * 32)
    promote(replica, 3, digest)
    services.files.blobs.add(weights)
    page.open(f"{url}/#config/{CONFIG}")
    page.wait_for_text("1,848", ".rating")
    assert page.text("#config tr:has([data-state=champion]) a") == "g4"
    page.run_script(
        "URL.createObjectURL = (blob) => { blob.text().then((text) => { window.downloaded = text }); return '#config' }"
    )
    page.click("#config .actions > button")
    wait_until(
        lambda: page.run_script("return window.downloaded") == weights.decode(), "the model file to be downloaded"
    )


def test_tournaments_ab_tests_and_searches_are_listed(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait_until_loaded()
    assert page.text("#experiments") == ""
    bodies = {
        "tournament/start": {"tournament_id": "cup", "config": CONFIG, "players": "champion,heuristic,random"},
        "tournament/result": {"tournament_id": "cup", "game_id": "1", "a": "heuristic", "b": "random", "wins_a": 20},
        "abtest/create": {"test_id": "deeper", "config": CONFIG, "model_a": "champion", "model_b": "random"},
        "cmaes/start": {"search_id": "weights", "space": {"center": {"low": 0, "high": 1}}},
    }
    for path, body in bodies.items():
        httpx.post(f"{url}/{path}", json=body).raise_for_status()
    page.open(f"{url}/?again#queue")
    panel_text = page.wait_for_text("weights", "#experiments")
    assert CONFIG in panel_text, "the title of the tournament"
    page.follow_link("#tournament/cup")
    page.wait_for_text("heuristic", f"{DIALOG} table")
    assert page.numbers(f"{DIALOG} .lead") == [1, 3], "finished matches and all matches"
    page.open(f"{url}/#tests")
    assert "random" in page.wait_for('a[href="#abtest/deeper"]')


def test_the_cluster_is_paused_with_a_reason_and_resumed(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#queue")
    page.follow_link("#pause")
    page.submit("power work")
    assert replica.machine.state.cluster.pause_reason == "power work"
    page.wait_for_text("power work", DIALOG)
    page.submit("finished")
    assert not replica.machine.state.cluster.paused


@pytest.mark.long("test-dashboard")
def test_an_alert_is_dismissed_without_a_reason(page: Page, url: str, replica: MemoryReplica) -> None:
    replica.commit_commands(
        AddWork("broken", "report", max_attempts=1),
        ClaimWork("claim-broken", "worker", ("report",)),
    )
    replica.commit_commands(FailJob("broken.1", replica.live_state().jobs["broken.1"].fence, "user", "it broke"))
    page.open(f"{url}/#strength")
    page.wait_for_text("it broke", "#needs")
    page.click("#needs a[href='#dismiss/broken']")
    page.click(f"{DIALOG} form button")
    page.wait_for_condition(lambda: "it broke" not in page.text("#needs"), "the end of the alert")
    assert replica.live_state().work["broken"].cleared == "dismissed"


def test_an_item_is_cancelled_with_a_reason(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#work/sp-9")
    page.submit("superseded")
    page.wait_for("dialog h2 [data-state=cancelled]")
    assert replica.machine.state.work["sp-9"].reason == "superseded"


def test_a_wide_interval_does_not_flatten_a_rating_curve(page: Page, url: str) -> None:
    page.open(f"{url}/health")
    script = """
    const [done] = arguments
    import('./dashboard/chart.js').then(({ chart }) => {
      const points = [5000, 5100, 5200].map((y, n) => ({ x: n, y, error: 1500 }))
      const drawn = chart([{ name: 'a', points }], { label: 'test', from: 0, to: 2, width: 800, minBandRoom: 200 })
      done([...drawn.querySelectorAll('.tick')].map((tick) => Number(tick.textContent.replace(/\\D/g, ''))))
    })
    """
    ticks = page.browser.execute_async_script(script)
    assert 4_700 <= min(ticks) < max(ticks) <= 5_500

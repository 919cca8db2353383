"""Each view of the page, on a cluster in memory that a browser reaches over HTTP."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import httpx
import pytest
from selenium import webdriver

from executors.jobs.job_dir import JobDir
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import DrainPeer
from statemachine.commands.tokens import CreateToken
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.types import Evidence, Scope
from tests.dashboard.page import Page
from tests.ringrift_cluster.api.conftest import CONFIG, train
from tests.support.cluster import eventually
from tests.support.memory_replica import MemoryReplica
from tests.support.served import served
from tests.support.state_machine import pairs

MARKUP = "<img src=x onerror=\"document.title='owned'\"><b>bold</b>"


@pytest.fixture
def url(services: Services, browser: webdriver.Chrome) -> Iterator[str]:
    with served(create_app(services)) as url:
        yield url
        # An open page would still ask while the server ends.
        browser.get("about:blank")


def promote(replica: MemoryReplica, number: int, digest: str) -> None:
    """Train a model that beats the champion, and let it take over."""
    champion = replica.live_state().index.champions[CONFIG]
    train(replica, number, digest)
    replica.tick(10_000)
    result = pairs(f"{digest}@policy-only", f"{champion}@policy-only", wins=9, losses=1)
    evidence = Evidence(kind="operator", note="stronger")
    replica.run(
        RecordMatch(f"m-{number}", CONFIG, result),
        PromoteModel(config=CONFIG, model=digest, previous=champion, evidence=evidence),
    )


def test_the_first_page_says_whether_it_gets_stronger_and_what_it_costs(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(url)
    page.wait("no model is rated yet", "h1")
    promote(replica, 2, "a2" * 32)
    page.open(f"{url}/?again")
    page.wait("hex8_2p has a first model, and no better one yet", "h1")
    promote(replica, 3, "a3" * 32)
    page.open(url)
    page.wait("hex8_2p got stronger in the last", "h1")
    assert "hex8_2p g2 against g1" in page.wait("is being played", "#tests")
    assert "of machine time" in page.text("#cost")
    assert "0 of 1 GPU works" in page.text("#at-work")
    page.run("document.querySelector('.chart svg').focus()")
    page.press("ARROW_LEFT")
    assert "hex8_2p 1," in page.text(".reading"), "the values are there for the keyboard"
    page.wait("a leads", "#foot")
    assert page.complaints() == []


def test_a_chart_says_that_there_is_no_value_marks_one_and_draws_ten_thousand_as_fast(page: Page, url: str) -> None:
    page.open(url)
    script = """
    const [count, done] = arguments
    import('./dashboard/chart.js').then(({ chart }) => {
      const points = Array.from({ length: count }, (_, n) => ({ x: (n + 0.5) * 1000, y: n % 7, error: 1 }))
      const options = { label: 'test', from: 0, to: 1000 * Math.max(count, 1), width: 800, empty: 'none yet' }
      const drawn = chart([{ name: 'a', points, stepped: true }], options)
      done([drawn.textContent, drawn.querySelectorAll('.mark').length, drawn.innerHTML.length])
    })
    """

    def drawn(points: int) -> tuple[str, int, int]:
        text, marks, size = page.browser.execute_async_script(script, points)
        return text, marks, size

    assert "none yet" in drawn(0)[0]
    assert ("none yet" in drawn(1)[0], drawn(1)[1]) == (False, 1)
    assert drawn(10_000)[2] < 100_000, "one point a pixel"


def test_a_silent_machine_is_named_with_the_next_step(page: Page, url: str, replica: MemoryReplica) -> None:
    replica.tick(60_000)
    page.open(url)
    assert "start its node again" in page.wait("gpu-1 is silent since", "#needs")
    assert "1 of them on silent machines" in page.text("#at-work")


def test_an_address_of_nothing_is_told_and_the_page_goes_on(page: Page, url: str) -> None:
    for number, address in enumerate(("config/%", "config/nothing", "node/%E0%A4%A")):
        page.open(f"{url}/?{number}#{address}")
        page.wait("no ", "main .bad")
    page.click("Queue", "nav a")
    page.wait("sp-9", "#queue")


def test_the_last_page_shows_the_queue_the_jobs_and_the_events(page: Page, url: str) -> None:
    page.open(url)
    page.click("Queue", "nav a")
    page.wait("sp-9", "#queue")
    assert "sp-0.1" in page.text("#jobs")
    assert "running" in page.text("#gauntlets")
    assert "model promoted" in page.text("#events")
    page.click("Machines", "nav a")
    page.wait("gpu-1", "#machines")
    assert page.complaints() == []


def test_what_happens_is_shown_without_a_reload(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait("sp-9", "#queue")
    httpx.post(f"{url}/work/add", json={"work_type": "selfplay", "work_id": "made-just-now"}).raise_for_status()
    httpx.post(f"{url}/admin/pause", json={"paused": True, "reason": "power work"}).raise_for_status()
    page.wait("need you", "#controls")
    page.wait("made-just-now", "#queue", 30)
    page.click("need you", "#controls a")
    page.wait("The cluster is paused: power work", "#needs")


def test_what_has_started_waits_no_longer_on_the_page(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#queue")
    page.wait("sp-9 waits: ", "#queue", 30)
    replica.run(PlaceWork("sp-9", "gpu-1", replica.live_state().peers["gpu-1"].incarnation))
    page.wait("sp-9.1", "#jobs", 30)
    assert "sp-9 waits" not in page.text("#queue")


def test_things_are_explained_in_a_dialog_that_the_keyboard_opens_and_closes(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait("sp-9", "#queue")
    page.run("document.querySelector('#queue a[href=\"#work/sp-9\"]').focus()")
    page.press("ENTER")
    page.wait("Priority", "dialog[open]")
    page.press("ESCAPE")
    assert page.run("return document.querySelector('dialog[open]')") is None
    assert page.run("return document.activeElement.textContent") == "sp-9"
    page.open(f"{url}/#job/sp-0.1")
    page.wait("No log", "dialog[open]")


@pytest.mark.parametrize(
    "closing", ["dialog.querySelector('header button').click()", "dialog.click()", "dialog.requestClose()"]
)
@pytest.mark.parametrize(("address", "words"), [("#job/sp-0.1", "No log"), ("#work/sp-9", "Priority")])
def test_a_dialog_opens_right_after_one_was_closed(
    page: Page, url: str, closing: str, address: str, words: str
) -> None:
    page.open(f"{url}/#work/sp-9")
    page.wait("Priority", "dialog[open]")
    script = f"""
    const [address, done] = arguments, dialog = document.querySelector('dialog')
    dialog.addEventListener('close', () => done(location.hash))
    {closing}
    location.hash = address
    """
    assert page.browser.execute_async_script(script, address) == address
    page.wait(words, "dialog[open]")


def test_a_log_grows_while_it_is_shown(page: Page, url: str, tmp_path: Path) -> None:
    log = JobDir(tmp_path, "sp-0.1", 1).path / "stdout.log"
    log.parent.mkdir(parents=True)
    log.write_text("game 1: <b>won</b>\n")
    page.open(f"{url}/#job/sp-0.1")
    page.wait("game 1: <b>won</b>", "dialog pre")
    with log.open("a") as file:
        file.write("game 2: lost\n")
    page.wait("game 2: lost", "dialog pre")


def test_text_of_users_stays_text(page: Page, url: str, replica: MemoryReplica) -> None:
    replica.run(
        DrainPeer(peer="gpu-1", drain=True, reason=MARKUP),
        AddWork(work="sp-m", work_type="selfplay", config=MARKUP[:64], params={MARKUP: MARKUP}, priority=90),
    )
    page.open(f"{url}/#machines")
    page.wait("onerror", "#machines")
    page.open(f"{url}/#queue")
    page.wait("<img", "#queue")
    page.open(f"{url}/#work/sp-m")
    page.wait(MARKUP, "dialog[open]")
    assert page.run("return document.querySelectorAll('img, b').length") == 0
    assert "owned" not in page.browser.title


def test_a_machine_says_why_it_idles_and_is_drained_and_put_back_with_a_reason(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(f"{url}/#machines")
    page.wait("gpu-1", "#machines")
    page.click("gpu-1", "#machines a")
    page.wait("1 of 1 GPU of gpu-1 is idle", "h1")
    assert "gpu-1 is idle, and " in page.text(".lead")
    replica.run(PlaceWork("sp-9", "gpu-1", replica.live_state().peers["gpu-1"].incarnation))
    page.wait("sp-9.1", "#node")
    assert "slot 0" in page.run("return document.querySelector('.timeline').textContent")
    page.click("Drain", "main a")
    page.wait("It gets no new jobs until", "dialog[open]")
    page.type("dialog input[name=reason]", "new disk")
    page.click("Drain", "dialog button")
    page.wait("It gets no new jobs: new disk", "dialog[open]")
    assert replica.machine.state.peers["gpu-1"].draining
    page.type("dialog input[name=reason]", "it is in")
    page.click("Put back", "dialog button")
    page.wait("until it is put back", "dialog[open]")
    page.press("ESCAPE")
    page.wait("Drain", "#node")
    assert not replica.machine.state.peers["gpu-1"].draining
    events = replica.live_state().events.values()
    assert [one.detail["reason"] for one in events if one.kind == "PeerUndrained"] == ["it is in"]


def test_a_game_shows_its_generations_with_verdicts_and_gives_the_net_of_its_champion(
    page: Page, url: str, services: Services, replica: MemoryReplica
) -> None:
    net = b"the weights of a net"
    digest = sha256(net).hexdigest()
    replica.tick(10_000)
    promote(replica, 2, "a2" * 32)
    promote(replica, 3, digest)
    services.files.blobs.add(net)
    page.open(url)
    page.wait("hex8_2p got stronger", "h1")
    page.open(f"{url}/#config/{CONFIG}")
    page.wait("hex8_2p: 1,821 ± ", "h1")
    rows = page.text("#config table").splitlines()
    assert next(row for row in rows if "champion" in row).startswith("g4")
    page.run("URL.createObjectURL = (blob) => { blob.text().then((text) => { window.got = text }); return '#config' }")
    page.click("Download the champion")
    eventually(lambda: page.run("return window.got") == net.decode(), "the file")


def test_a_token_is_asked_for_and_what_it_may_not_do_is_not_offered(
    page: Page, services: Services, replica: MemoryReplica
) -> None:
    replica.run(CreateToken(name="looker", scope=Scope.READ, sha256=sha256(b"read-only-secret").hexdigest()))
    services.token = "root-secret-of-the-cluster"
    services.__post_init__()
    with served(create_app(services)) as url:
        page.open(url)
        page.wait("Token", "dialog[open]")
        page.type("dialog input", "wrong")
        page.press("ENTER")
        page.wait("This node asks for a token", "#standstill")
        page.wait("Token", "dialog[open]")
        page.press("ESCAPE")
        page.click("Enter a token")
        page.wait("Token", "dialog[open]")
        page.type("dialog input", "read-only-secret")
        page.press("ENTER")
        page.wait("a leads", "#foot")
        assert "looker (read)" in page.wait("looker", "#controls")
        page.click("Queue", "nav a")
        page.wait("sp-9", "#queue")
        assert "Pause" not in page.text("main")
        assert page.run("return [Object.values(sessionStorage).length, localStorage.getItem('ringrift-token')]") == [
            1,
            None,
        ]
        page.open(f"{url}/#node/gpu-1")
        page.wait("1 of 1 GPU of gpu-1 is idle", "h1")
        assert "Drain" not in page.text("main")


@pytest.mark.usefixtures("newest")
def test_tournaments_tests_and_searches_appear_once_there_are_some(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait("a leads", "#foot")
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
    shown = page.wait("weights", "#experiments")
    assert "deeper" not in shown
    assert "against random" in shown
    page.click("cup", "#experiments a")
    assert "heuristic" in page.wait("1 of 3 matches are over", "dialog[open]")


def test_the_cluster_is_paused_with_a_reason_and_resumed(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#queue")
    page.wait("Pause", "main")
    page.click("Pause", "main a")
    page.wait("nothing is placed", "dialog[open]")
    page.type("dialog input[name=reason]", "power work")
    page.press("ENTER")
    page.wait("The cluster is paused", "dialog[open]")
    assert replica.machine.state.cluster.pause_reason == "power work"
    page.type("dialog input[name=reason]", "it is done")
    page.click("Resume", "dialog button")
    page.wait("Pause the cluster", "dialog[open]")
    assert not replica.machine.state.cluster.paused


def test_an_item_is_cancelled_with_a_reason(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#work/sp-9")
    page.wait("Cancel", "dialog[open]")
    page.type("dialog input[name=reason]", "superseded")
    page.click("Cancel", "dialog button")
    page.wait("cancelled", "dialog dl")
    assert replica.machine.state.work["sp-9"].reason == "superseded"

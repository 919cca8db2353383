"""Tests of the views for debugging and operating a cluster, and of the accessibility of every view.

`make test-dashboard` runs them. If RINGRIFT_TEST_SCREENSHOTS names a directory, a screenshot of each view is saved
there.
"""

from __future__ import annotations

import base64
import os
import random
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from selenium import webdriver
from selenium.webdriver.support.select import Select

from executors.engines.positions import Position
from executors.jobs.job_dir import JobDir
from executors.tracking.run_directories import FOLDER, get_run_directory
from executors.tracking.tensorboard import ScalarPoint, encode_file_header, encode_points
from ringrift_cluster.api.app import create_app
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.types import Input
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.http_server import serve_app
from tests.system.dashboard.page import DIALOG, Page, numbers
from tests.system.dashboard.test_all_views import TOO_WIDE

pytestmark = pytest.mark.long("test-dashboard")

GAME = "connect4_2p"
NODE = "node-0"
STEPS = 200
#: The script of axe-core, which `make test-dashboard` downloads.
AXE = Path(os.environ.get("RINGRIFT_TEST_AXE", ".venv/axe/package/axe.min.js"))
FIND_VIOLATIONS = """
const [done] = arguments
const ids = [...document.querySelectorAll('[id]')].map((element) => element.id)
axe.run({ resultTypes: ['violations'] }).then(({ violations }) => done([
  ...violations.map(({ id, impact, nodes }) => `${id} (${impact}): ${nodes[0].html.slice(0, 160)}`),
  ...ids.filter((id, index) => ids.indexOf(id) !== index).map((id) => `duplicate ID ${id}`),
]))
"""
POSITIONS = (
    Position(board=("...", "2..", "121"), player=1, move=((1, 1),), value=(0.6, 0.4), ply=4),
    Position(board=("...", "21.", "121"), player=2, move=((1, 2),), value=(0.9, 0.1)),
    Position(board=("...", "212", "121"), player=1, move=((0, 0),), value=(1.0, 0.0)),
    Position(board=("1..", "212", "121"), value=(1.0, 0.0), highlight=((0, 0), (1, 1), (2, 2))),
)


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("node")


@pytest.fixture(scope="module")
def fleet() -> Fleet:
    simulation = Fleet(peers=1, slots=6)
    simulation.apply(ChangeSetting(f"machine/{NODE}", '{"cents":20000}'))
    while simulation.state.totals.get(GAME) is None or simulation.state.totals[GAME].training_jobs < 2:
        simulation.run_round()
    return simulation


@pytest.fixture(scope="module")
def url(fleet: Fleet, data_dir: Path, browser: webdriver.Chrome) -> Iterator[str]:
    """Serve a cluster with training runs, a branch, an A/B test, a tournament and a job that failed twice."""

    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        return POSITIONS

    voter = FakeVoter(NODE, data_dir)
    voter.adopt(fleet.machine)
    voter.reported_status = replace(voter.reported_status, voters=(NODE,), voters_heard=(NODE,))
    services = build_services(voter, {NODE: "http://127.0.0.1:1"})
    services.files.read_game = read_game
    bodies = {
        "branches/start": {"parent": GAME, "name": "slow", "changes": {"training.stage.params.learning_rate": 3e-4}},
        "abtest/create": {
            "test_id": "deeper",
            "config": GAME,
            "model_a": "champion",
            "model_b": "random",
            "sprt": {"elo0": 0, "elo1": 10},
        },
        "tournament/start": {"tournament_id": "cup", "config": GAME, "players": "champion,heuristic,random"},
    }
    with serve_app(create_app(services)) as url:
        for path, body in bodies.items():
            httpx.post(f"{url}/{path}", json=body).raise_for_status()
        for _ in range(60):
            fleet.run_round()
        add_failed_jobs(fleet, data_dir)
        add_curves(fleet, data_dir)
        fleet.run_policies()
        yield url
        browser.get("about:blank")


def add_failed_jobs(fleet: Fleet, data_dir: Path) -> None:
    model = Input("model", fleet.state.index.champions[GAME])
    template = fleet.state.configs()[GAME].selfplay.stage.template
    fleet.apply(AddWork("broken", "export", GAME, template=template, inputs=(model,), max_attempts=2))
    for name in ("broken.1", "broken.2"):
        while fleet.state.work["broken"].ready_at_ms > fleet.state.now_ms:
            fleet.send_heartbeats()
        fleet.apply(PlaceWork("broken", NODE, 1))
        job = fleet.state.jobs[name]
        failure = FailJob(name, job.fence, error_class="crash", error="ValueError: games must be positive", exit_code=1)
        fleet.apply(ReportJob(name, job.fence, "running"), failure)
        folder = JobDir(data_dir, name, job.fence).path
        folder.mkdir(parents=True)
        (folder / "stdout.log").write_text("".join(f"game {number} finished\n" for number in range(1_000)))
        (folder / "stderr.log").write_text("10%\r100%\n\x1b[31mTraceback\x1b[0m (most recent call last):\nValueError\n")


def add_curves(fleet: Fleet, data_dir: Path) -> None:
    noise = random.Random(1)
    for number, job in enumerate(job for job in fleet.state.jobs.values() if job.work_type == "training"):
        points = [
            ScalarPoint(step, 1e9, {"policy_loss": loss, "value_loss": loss / 3})
            for step in range(5, STEPS + 1, 5)
            for loss in [(1 + 40 / (20 + step)) * noise.uniform(0.9, 1.1) / (1 + number / 4)]
        ]
        folder = get_run_directory(data_dir / FOLDER, job.config, job.work)
        folder.mkdir(parents=True)
        (folder / "events.out.tfevents.1.a").write_bytes(encode_file_header(1e9) + encode_points(points))


def choose(page: Page, name: str, value: str) -> None:
    page.wait_for(f"select[name={name}] option[value='{value}']")
    Select(page.browser.find_element("css selector", f"select[name={name}]")).select_by_value(value)


def test_a_failure_is_traced_from_its_alert_to_the_traceback(page: Page, url: str) -> None:
    page.open(url)
    page.follow_link("#items?status=failed", "#needs")
    page.follow_link("#work/broken")
    page.follow_link("#job/broken.2", DIALOG)
    assert page.wait_for_text("Traceback", "#log-stderr pre").splitlines()[:2] == [
        "100%",
        "Traceback (most recent call last):",
    ]
    assert "game 7 " not in page.wait_for_text("game 999 ", "#log-stdout pre")
    assert page.run_script("const log = document.querySelector('pre'); return log.scrollTop > log.scrollHeight / 2")
    assert page.count("#attempts tbody tr") == 2
    assert "model" in page.text("#inputs")
    page.type("input[name=search]", "GAME 7 ")
    page.wait_for_condition(lambda: page.texts("#log-stdout mark") == ["game 7 "], "a match before the displayed lines")
    page.run_script(
        "URL.createObjectURL = (blob) => { blob.text().then((text) => { window.saved = text }); return '#x' }"
    )
    page.click("#log-stdout button")
    assert (
        len(page.wait_for_condition(lambda: page.run_script("return window.saved"), "the download").splitlines())
        == 1_000
    )
    assert page.console_messages() == []


def test_jobs_are_paged_filtered_and_sorted(page: Page, url: str, fleet: Fleet) -> None:
    def listed_jobs() -> list[str]:
        return list(
            page.run_script("return [...document.querySelectorAll('.paged td:first-child a')].map((a) => a.title)")
        )

    page.open(f"{url}/#jobs")
    page.click("button[name=next]")
    page.wait_for_condition(lambda: page.numbers(".pager") == [51, 100, len(fleet.state.jobs)], "the second page")
    page.type("input[name=text]", "positive")
    page.wait_for_condition(lambda: listed_jobs() == ["broken.2", "broken.1"], "the first page of the matches")
    assert page.run_script("return document.activeElement.name") == "text"
    page.click("th button[name=job]")
    page.wait_for_condition(lambda: listed_jobs() == ["broken.1", "broken.2"], "the jobs by name")
    choose(page, "status", "succeeded")
    page.wait_for_condition(lambda: page.numbers("h1") == [0], "no match")
    page.follow_link("#jobs", "nav")
    page.wait_for_condition(lambda: len(listed_jobs()) == 50, "all jobs")
    assert (
        page.run_script("return [...document.querySelectorAll('.filters [name]')].map((field) => field.value).join('')")
        == ""
    )


def test_every_test_has_its_llr_bounds_and_pair_counts(page: Page, url: str) -> None:
    for kind, history in (("ab", "abtest/history?test_id"), ("gating", "gauntlet/history?gauntlet_id")):
        page.open(f"{url}/#tests?kind={kind}")
        page.click(f"{'#test-list' if kind == 'ab' else '#routine-checks'} tbody tr:last-child a")
        page.wait_for("#llr .series")
        expected = httpx.get(f"{url}/{history}={page.run_script('return location.hash').partition('/')[2]}").json()
        assert page.count("#llr .guide") == 2
        assert page.count("#llr .mark") == len(expected["points"]) > 0
        assert [int(text) for text in page.texts("#pairs td:last-child")] == expected["pairs"]
        page.follow_link("#items?test_id=")
        page.wait_for_text("evaluation", ".paged")
    assert page.console_messages() == []


def test_curves_of_a_branch_continue_those_of_its_parent(page: Page, url: str, fleet: Fleet) -> None:
    def last_step() -> float:
        page.run_script("document.querySelector('#curves svg[tabindex]').focus()")
        for key in ("ARROW_LEFT", "ARROW_RIGHT"):
            page.press(key)
        return page.numbers("#curves .reading")[0]

    def start_of_lines() -> list[float]:
        script = "return [...document.querySelectorAll('.chart .series:not(.raw)')].map((line) => line.getBBox().x)"
        return list(page.run_script(script))

    run_count = sum(job.work_type == "training" and job.config == GAME for job in fleet.state.jobs.values())
    page.open(f"{url}/#curves?metric=policy_loss&runs=100&configs={GAME}")
    page.wait_for_condition(lambda: page.count(".series") and not page.text("#curves > [role=status]"), "all runs")
    assert last_step() >= STEPS * (run_count - 1) > STEPS
    choose(page, "add", f"{GAME}.slow")
    page.wait_for_condition(
        lambda: len(start_of_lines()) == 2 and not page.text("#curves > [role=status]"), "the branch"
    )
    branch_start, parent_start = start_of_lines()
    assert branch_start > parent_start + 50
    choose(page, "smoothing", "0.9")
    page.wait_for_condition(lambda: page.count(".series.raw") == 2, "the unsmoothed lines")
    assert "smoothed" in page.text(".curve-charts h3")
    linear_chart = page.run_script("return document.querySelector('.chart').innerHTML")
    choose(page, "scale", "log")
    page.wait_for_condition(
        lambda: page.run_script("return document.querySelector('.chart').innerHTML") != linear_chart, "the log scale"
    )
    choose(page, "x", "step")
    page.wait_for_condition(lambda: len(start_of_lines()) > run_count - 1, "one line per run")
    assert len(set(start_of_lines())) == 1
    assert page.console_messages() == []


def test_curve_arithmetic(page: Page, url: str) -> None:
    page.open(f"{url}/health")
    script = """
    const [done] = arguments
    Promise.all(['losses', 'chart'].map((name) => import(`./dashboard/${name}.js`))).then(([losses, { chart }]) => {
      const ends = (...ranges) => losses.accumulateSteps(
        ranges.map((steps) => ({ response: { losses: { loss: { steps } } } })), 1000).map(({ end }) => end)
      const points = [1, 10, 100, 0].map((y, x) => ({ x, y }))
      const path = chart([{ points }], { from: 0, to: 3, width: 400, log: true }).querySelector('.series')
      done([ends([1, 50], [1, 70]), ends([1, 50], [51, 70]), losses.smooth([{ y: 3 }, { y: 6 }], 0.5).map(({ y }) => y),
        path.getAttribute('d').split('L').map((vertex) => Number(vertex.split(' ')[1]))])
    })
    """
    restarting, continuing, smoothed, (low, middle, high) = page.browser.execute_async_script(script)
    assert (restarting, continuing, smoothed) == ([1_050, 1_120], [1_050, 1_070], [3, 5])
    assert low - middle == pytest.approx(middle - high, abs=0.2)


def test_a_branch_is_started_and_its_promotion_warns_without_evidence(page: Page, url: str, fleet: Fleet) -> None:
    page.open(f"{url}/#start-branch/{GAME}")
    page.type(f"{DIALOG} [name=name]", "fast")
    page.type(f"{DIALOG} [name=changes]", "training.stage.params.learning_rate")
    page.click(f"{DIALOG} form button")
    page.wait_for_text("FIELD=VALUE", f"{DIALOG} .feedback")
    page.type(f"{DIALOG} [name=changes]", " = 0.02\n")
    page.click(f"{DIALOG} form button")
    page.follow_link(f"#branch/take-over/{GAME}/fast")
    page.wait_for(f"{DIALOG} .warning")
    assert fleet.state.config(f"{GAME}.fast").training.stage.params["learning_rate"] == "0.02"  # type: ignore[union-attr]


def test_a_replay_counts_the_opening_and_marks_the_winning_line(page: Page, url: str) -> None:
    page.open(f"{url}/#games/{GAME}")
    page.wait_for("#opening")
    assert (page.numbers("h1"), page.numbers(".progress")) == ([1, 7], [7, 7])
    assert (page.count("#replay .highlight"), page.count("#replay .coordinates text")) == (3, 6)
    page.press("HOME")
    assert page.numbers(".progress") == [4, 7]


def test_the_cost_rows_add_up_to_the_bill(page: Page, url: str) -> None:
    page.open(url)
    bill = numbers(page.wait_for_text("USD", "#cost h2"))[0]
    *job_costs, idle_cost = (numbers(text)[0] for text in page.texts("#cost td:nth-child(3)"))
    assert sum(job_costs) + idle_cost == pytest.approx(bill, abs=0.05)
    assert bill > idle_cost > 0.05


def test_data_that_cannot_be_refreshed_is_kept_and_labelled(page: Page, url: str) -> None:
    page.open(f"{url}/#nodes")
    page.wait_for_text(NODE, ".paged")
    page.run_script(
        "const real = fetch; window.fetch = async (path, options) => "
        "(path.startsWith('search/') ? Response.json({ detail: 'overloaded' }, { status: 503 }) : real(path, options))"
    )
    page.refresh_until("overloaded", "#freshness")
    assert NODE in page.text(".paged")


def test_the_data_of_an_earlier_visit_is_marked_until_it_is_replaced(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait_for("#work-items")
    page.follow_link("#cluster", "#views")
    page.wait_for("#cluster")
    page.run_script("const now = Date.now; Date.now = () => now() + 600_000; dispatchEvent(new Event('draw'))")
    page.wait_for("body:not(.stale)")
    page.run_script(
        "const real = fetch, gate = new Promise((resolve) => { window.openGate = resolve });"
        "window.fetch = async (...request) => { await gate; return real(...request) }"
    )
    page.follow_link("#queue", "#views")
    page.wait_for(".stale #freshness p")
    page.run_script("openGate()")
    page.wait_for("body:not(.stale) #freshness:empty")


@pytest.mark.parametrize(("theme", "width"), [("light", 1280), ("dark", 1280), ("dark", 390)])
def test_every_view_is_accessible(page: Page, url: str, fleet: Fleet, theme: str, width: int) -> None:
    champion, gating_match = fleet.state.index.champions[GAME], next(iter(fleet.state.gauntlets))
    views = [
        *("strength", "curves", "branches", "tests", "games", "queue", "jobs", "items", "nodes", "cluster"),
        *(f"config/{GAME}", f"model/{champion}", f"node/{NODE}", "job/broken.2", "abtest/deeper", f"play/{GAME}"),
        *(f"gating/{gating_match}", f"branches/{GAME}/slow"),
        *(f"models/{GAME}?selected={champion}", f"compare/{GAME}"),
    ]
    dialogs = [
        "work/broken",
        "tournament/cup",
        f"pause-config/{GAME}",
        "start-branch",
        f"test/{champion}",
        "transfer/b",
        "history/jobs",
    ]
    dialogs += [f"cup/{GAME}", f"keep/{champion}", "cancel-test/abtest/deeper"]
    run_command = page.browser.execute_cdp_cmd
    size = {"width": width, "height": 844, "deviceScaleFactor": 1, "mobile": width < 600}
    run_command("Emulation.setDeviceMetricsOverride", size)
    run_command("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": theme}]})
    problems = {}
    try:
        page.open(url)
        page.wait_until_loaded()
        page.run_script(AXE.read_text())
        for address in views + dialogs:
            page.run_script("location.hash = arguments[0]", address)
            view_name = address.partition("/")[0]
            page.wait_for(f"{DIALOG} .body > *" if address in dialogs else f"#{view_name}.view > :nth-child(2)")
            if not address.startswith("play"):
                # A recent game is loaded only while its board is on screen.
                page.wait_for_condition(lambda: not re.search("Loading(?! a game)", page.text("main")), "all data")
            problems[address] = [*page.browser.execute_async_script(FIND_VIOLATIONS), *page.run_script(TOO_WIDE)]
            if directory := os.environ.get("RINGRIFT_TEST_SCREENSHOTS"):
                image = run_command("Page.captureScreenshot", {"captureBeyondViewport": address in views})["data"]
                Path(directory, f"{view_name}-{theme}-{width}.png").write_bytes(base64.b64decode(image))
            if address in dialogs:
                page.press("ESCAPE")
    finally:
        run_command("Emulation.clearDeviceMetricsOverride", {})
        run_command("Emulation.setEmulatedMedia", {"features": []})
    assert {address: details for address, details in problems.items() if details} == {}

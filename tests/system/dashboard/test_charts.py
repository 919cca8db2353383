"""Tests of the functions that label axes, pair losses and name jobs, called directly in the browser."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import msgspec
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.clock import ClockGap, ClusterClock
from tests.support.http_server import serve_app
from tests.system.dashboard.page import Page, numbers

long = pytest.mark.long("test-dashboard")
SUFFIXES = {"K": "e3", "M": "e6", "B": "e9", "T": "e12"}


@pytest.fixture(autouse=True)
def _open_empty_page(page: Page, services: Services) -> Iterator[None]:
    with serve_app(create_app(services)) as url:
        page.open(f"{url}/health")  # any document can import the modules
        yield


def call_module(page: Page, module: str, function: str, cases: list[Any]) -> Any:
    """Return the result of `function`, which receives the module and one case, for each case."""
    script = f"""
    const [cases, done] = arguments
    import('./dashboard/{module}.js').then((module) => done(cases.map((entry) => ({function})(module, entry))))
      .catch((error) => done(String(error)))
    """
    return page.browser.execute_async_script(script, cases)


def parse_label(label: str) -> float:
    text = label.replace(",", "").replace("\N{MINUS SIGN}", "-")
    return float(text[:-1] + SUFFIXES.get(text[-1], text[-1]))


def test_the_dashboard_computes_the_same_ages_as_the_command_line(page: Page) -> None:
    clock = ClusterClock(90_000, (ClockGap(10_000, 3_600_000), ClockGap(50_000, 60_000)))
    status = {"clock_ms": clock.now_ms, "clock_gaps": msgspec.to_builtins(clock.gaps)}
    times_ms = [0, 10_000, 10_001, 50_000, 50_001, 90_000]
    cases = [(status, at_ms) for at_ms in times_ms] + [({"clock_ms": 90_000}, 10_000)]
    function = "({ store, computeAgeMs }, [status, atMs]) => { store.status = status; return computeAgeMs(atMs) }"
    assert call_module(page, "polling", function, cases) == [*map(clock.compute_age_ms, times_ms), 80_000]


def test_value_labels_are_distinct_and_exact_at_any_range(page: Page) -> None:
    rng = random.Random(1)
    cases = [(2.535, 2.548, False), (0.0, 0.0, False), (1.0, 1.0 + 2e-16, False), (1e-30, 1e30, True)]
    for _ in range(200):
        log = rng.random() < 0.3
        low = 10 ** rng.uniform(-15, 15) * (1 if log else rng.choice((-1, 1)))
        cases.append((low, low + abs(low) * 10 ** rng.uniform(-14, 4), log))
    function = """({ chart }, [low, high, log]) => {
      const line = { points: [{ x: 0, y: low }, { x: 1, y: high }] }
      const options = { from: 0, to: 1, width: 600, log, format: (value) => Number(value.toPrecision(3)) }
      const ticks = [...chart([line], options).querySelectorAll('.tick')]
      return ticks.map((tick) => [tick.textContent, Number(tick.getAttribute('y'))])
    }"""
    for case, ticks in zip(cases, call_module(page, "chart", function, cases), strict=True):
        values = [parse_label(label) for label, _ in ticks]
        assert len(values) >= 2, case
        assert values == sorted(set(values)), case
        if not case[2]:
            slopes = [(b - a) / (ticks[n][1] - ticks[n + 1][1]) for n, (a, b) in enumerate(pairwise(values))]
            assert max(slopes) == pytest.approx(min(slopes), rel=1e-3, abs=0), case


@long
@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin", "Asia/Kolkata"])
def test_time_and_step_labels_are_distinct_at_any_range(page: Page, zone: str) -> None:
    rng = random.Random(2)
    end_of_summer_time_ms = 1_761_440_400_000
    cases = []
    for _ in range(500):
        span = 10 ** rng.uniform(0, 11.5)
        start = end_of_summer_time_ms - span * rng.random()
        cases.append((start, start + span, rng.uniform(2, 12)))
    function = """(axes, range) => [axes.TIME_AXIS, axes.STEP_AXIS, axes.machineHoursAxis]
      .map((axis) => axis.ticks(...range).map(([, label]) => label))"""
    page.browser.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": zone})
    try:
        results = call_module(page, "axes", function, cases)
    finally:
        page.browser.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ""})
    for case, axes in zip(cases, results, strict=True):
        assert all(len(set(labels)) == len(labels) for labels in axes), (case, axes)
    assert all(any(labels) for labels in zip(*results, strict=True))


@long
def test_an_open_interval_reaches_the_edge_without_stretching_the_axis(page: Page) -> None:
    function = """({ chart }, isOpen) => {
      const points = [{ x: 0, y: 20, low: 10, high: isOpen ? Infinity : 30 }, { x: 1, y: 20, low: 10, high: 30 }]
      const drawn = chart([{ points }], { from: 0, to: 1, width: 600 })
      return [drawn.textContent, drawn.querySelectorAll('.open-end').length, /NaN|Infinity/.test(drawn.innerHTML)]
    }"""
    (closed_labels, *closed), (open_labels, *opened) = call_module(page, "chart", function, [False, True])
    assert (open_labels, closed, opened) == (closed_labels, [0, False], [1, False])


@long
@pytest.mark.parametrize("point_count", [5, 2000])
def test_the_readout_pairs_each_value_with_its_own_step(page: Page, point_count: int) -> None:
    function = """({ chart }, count) => import('./dashboard/axes.js').then(({ STEP_AXIS }) => {
      const line = (name, gap) => ({ name, points: [...Array(count).keys()].map((n) => ({ x: n * gap, y: n * gap })) })
      const options = { from: 5, to: 10 * (count - 1), width: 400, xAxis: STEP_AXIS }
      const figure = document.body.appendChild(chart([line('a', 10), line('b', 30)], options))
      const box = figure.firstChild.getBoundingClientRect()
      return Array.from({ length: 50 }, (_, n) => {
        figure.firstChild.dispatchEvent(new PointerEvent('pointermove', { clientX: box.left + (n * box.width) / 49 }))
        return figure.querySelector('.reading').textContent
      })
    })"""
    script = f"import('./dashboard/chart.js').then((module) => ({function})(module, arguments[0])).then(arguments[1])"
    readings = page.browser.execute_async_script(script, point_count)
    assert len(set(readings)) >= 5
    for reading in readings:
        position, values = reading.split(": ")
        for text in values.split(", "):
            value, *own_step = numbers(text)
            assert [value] == (own_step or numbers(position)), reading


@long
def test_a_validation_loss_is_paired_with_its_training_loss(page: Page) -> None:
    pairs = [
        ["policy_loss", "validation_policy_loss"],
        ["loss", "val_loss"],
        ["train/loss", "eval/loss"],
        ["Loss/train", "Loss/test"],
    ]
    unrelated = ["value_loss", "val_accuracy", "loss"]
    function = "({ pairMetrics }, names) => pairMetrics(names).map((pair) => [pair.training, pair.validation ?? ''])"
    *paired, unpaired = call_module(page, "losses", function, [*pairs, unrelated])
    assert paired == [[pair] for pair in pairs]
    assert sorted(unpaired) == [[name, ""] for name in sorted(unrelated)]


@long
def test_a_shortened_message_never_ends_inside_parentheses_or_a_command(page: Page) -> None:
    clauses = ["x failed (games: 40)", "paused (new: 4; limit: 2)", "run `a: b`", "waiting", "open ("]
    messages = [f"{clause}{rest}" for clause in clauses for rest in ("", ": advice", "; advice")]
    shortened = call_module(page, "text", "({ firstClause }, message) => firstClause(message)", messages)
    assert shortened == [clause for clause in clauses for _ in range(3)]


@long
def test_chess_moves_are_numbered_as_in_pgn_and_other_moves_by_ply(page: Page) -> None:
    function = "({ numberMove }, first) => [0, 1, 2].map((index) => numberMove([first], index))"
    games = [{"ply": 8}, *({"ply": ply, "appearance": {"pieces": "chess"}} for ply in (8, 9))]
    labels = call_module(page, "game_facts", function, games)
    assert labels == [["9", "10", "11"], ["5.", "", "6."], ["5…", "6.", ""]]


@long
def test_moves_without_a_name_are_short_enough_for_the_move_list(page: Page) -> None:
    moves = [[[5, 2]], [[5, 3]], [[5, 2], [4, 2]]]
    names = call_module(page, "game_facts", "({ nameMove }, move) => nameMove({}, { move })", moves)
    assert len(set(names)) == len(moves)
    assert max(map(len, names)) < 10


@long
def test_players_are_named_by_their_options_only_if_they_share_a_code_version(page: Page) -> None:
    function = "({ shortenPlayerNames }, names) => shortenPlayerNames(names)"
    unchanged = [["git:1,n=1", "git:2,n=2"], ["git:1,n=1", "git:1,n=1"], ["git:1", "git:12"], ["Tal, M", "Tal, N"], []]
    assert call_module(page, "text", function, unchanged) == unchanged
    assert call_module(page, "text", function, [["build:1,n=1", "build:1,n=2,h=3"]]) == [["n=1", "n=2,h=3"]]

"""Runs one command, client call or dashboard view through a link, and measures it."""

from __future__ import annotations

import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from selenium import webdriver

from tests.bench import interfaces_rows as rows
from tests.bench.interfaces_clusters import Site
from tests.bench.interfaces_link import BYTES_PER_S, Link, Traffic
from tests.bench.terminal import run_on_terminal
from tests.system.dashboard.conftest import new_browser

#: A view has loaded if the browser has sent no request for this long.
QUIET_S = 0.3
FIRST_LOAD, RELOAD = "first load", "reload"


class Measurement(NamedTuple):
    seconds: float
    round_trips: int
    size_bytes: int
    #: The time that the data needs.
    needed_s: float
    problem: str


class Probe:
    """Measures the interfaces of one cluster through one link. `stack` ends the processes that the probe starts."""

    def __init__(self, site: Site, link: Link, stack: ExitStack) -> None:
        self._site, self._link, self._stack = site, link, stack

    def measure_command(self, row: str) -> Measurement:
        problems = []
        for line in self._fill_in(row).split("; "):
            arguments = line.lstrip("*! ").split()
            if line.startswith("*") or "; " not in row:
                traffic, start_s = self._link.start_counting(), time.monotonic()
                run = run_on_terminal(self._site.build_command(self._link.url, *arguments))
                setup_s = max(traffic.connected_at_s - start_s, 0) + self._link.round_trip_s
                measurement = self._build_measurement(run.seconds, traffic, "", setup_s)
            else:
                run = run_on_terminal(self._site.build_command(self._site.voter_url, *arguments))
            if run.exit_code and not line.startswith("!"):
                problems.append(run.tail)
        return measurement._replace(problem="; ".join(problems))

    def measure_client_call(self, call: str) -> Measurement:
        requests, results = self._client_process.stdin, self._client_process.stdout
        traffic = self._link.start_counting()
        print(self._link.url, self._fill_in(call), file=requests, flush=True)
        seconds, _, problem = results.readline().partition(" ")
        return self._build_measurement(float(seconds), traffic, problem.strip(), self._link.round_trip_s)

    def measure_view(self, address: str) -> Measurement:
        """Load the first page, or click from the first page to a view. The time ends with the last response."""
        browser, link = self._browser, self._link
        is_page_load = address in (FIRST_LOAD, RELOAD)
        round_trip_s, link.round_trip_s = link.round_trip_s, 0.0
        self._load_first_page()
        link.round_trip_s = round_trip_s
        if is_page_load:
            browser.get("about:blank")
        if address == FIRST_LOAD:
            browser.execute_cdp_cmd("Network.clearBrowserCache", {})
        traffic, start_s = link.start_counting(), time.monotonic()
        browser.execute_script("location = arguments[0]", link.url if is_page_load else self._fill_in(address))
        self._wait_for_view()
        problem = browser.execute_script("return document.querySelector('main h1 + p.bad')?.textContent ?? ''")
        browser.get("about:blank")  # The page would keep polling.
        # The page must arrive before it can request any data.
        return self._build_measurement(traffic.active_at_s - start_s, traffic, problem, is_page_load * round_trip_s)

    def _load_first_page(self) -> None:
        self._browser.get(self._link.url)
        self._wait_for_view()

    def _wait_for_view(self) -> None:
        self._link.wait_until_quiet(QUIET_S)
        while self._browser.execute_script("return document.querySelector('main h1')?.textContent == 'Loading…'"):
            time.sleep(QUIET_S)  # WebDriver reports no change of the page.
            self._link.wait_until_quiet(QUIET_S)

    def _fill_in(self, text: str) -> str:
        return text.format(**self._site.names, new=f"n{uuid.uuid4().hex[:8]}")

    def _build_measurement(self, seconds: float, traffic: Traffic, problem: str, setup_s: float) -> Measurement:
        needed_s = setup_s + self._link.round_trip_s + traffic.count_compressed_bytes() / BYTES_PER_S
        return Measurement(max(seconds, 0), traffic.round_trips, traffic.count_bytes(), needed_s, problem)

    @cached_property
    def _client_process(self) -> subprocess.Popen[str]:
        script = Path(__file__).with_name("interfaces_client.py")
        command = ["env", f"PYTHONPATH={self._site.release.tree}", sys.executable, "-P", str(script)]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        return self._stack.enter_context(process)

    @cached_property
    def _browser(self) -> webdriver.Chrome:
        return self._stack.enter_context(new_browser())


class Row(NamedTuple):
    name: str
    measure: Callable[[Probe, str], Measurement]
    argument: str


def list_rows() -> Iterator[Row]:
    # The views come first, because the rows that write leave alerts and events behind.
    for address in (FIRST_LOAD, RELOAD, *rows.list_view_addresses()[1:]):
        yield Row(f"dashboard {address}", Probe.measure_view, address)
    for method in rows.list_client_reads():
        yield Row(f"client.{method}", Probe.measure_client_call, f"{method}({rows.CLIENT_ARGUMENTS.get(method, '')})")
    for row in rows.COMMANDS:
        yield Row(rows.find_timed_line(row), Probe.measure_command, row)

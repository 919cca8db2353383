"""Runs the demo cluster, from preparing the data directory to stopping the last process."""

from __future__ import annotations

import asyncio
import importlib.util
import signal
import sys
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

import httpx
from rich.console import Console
from rich.live import Live

from executors.engines.extras import advise_on_extra
from executors.machine.cgroups import count_usable_cores
from ringrift_cluster.client.defaults import DEFAULT_API, build_other_cluster_env_warning, find_saved_cluster
from ringrift_cluster.config import settings_profiles
from ringrift_cluster.connections.owner_transport import OwnerOnlyTransport
from ringrift_cluster.connections.voters import VoterConnection
from ringrift_cluster.extensions.demo import view
from ringrift_cluster.extensions.demo.cluster import (
    MARKER,
    DemoClusterLayout,
    DemoError,
    NodeProcesses,
    load_or_create_cluster_layout,
)
from ringrift_cluster.extensions.demo.view import ClusterObserver, ClusterSnapshot, GameThroughputMeter, render_screen
from statemachine.errors import Code, Rejected
from statemachine.replica import ReplicaError

#: Maximum time for the cluster to elect a leader after it is started.
STARTUP_TIMEOUT_S = 60.0
PROPOSE_TIMEOUT_S = 5.0
POLL_INTERVAL_S = 1.0
#: Maximum time to wait for the final ratings after the promotion goal is reached.
FINAL_RATING_TIMEOUT_S = 45.0
MISSING_TORCH_MESSAGE = f"the demo workloads require torch, which is not installed; {advise_on_extra('demo')}"
#: Nodes and ratings change slowly, so they are fetched only once in this many polls.
POLLS_PER_FULL_REFRESH = 4


@dataclass(frozen=True)
class DemoOptions:
    """Command-line options of `ringrift-node demo`."""

    data_dir: Path = Path(".demo")
    fresh: bool = False
    until_promotions: int | None = None
    minutes: float | None = None
    voters: int = 3
    followers: int = 2
    base_port: int = 8770
    headless: bool = False
    #: The flags on the command line. The other fields have their defaults.
    given_options: frozenset[str] = frozenset()


@dataclass
class _DemoPromotionTracker:
    """The start time of this run and the promotions observed since then."""

    started_s: float = 0.0
    promotions_before: int | None = None
    promotion_times_s: list[float] = field(default_factory=list)

    def record_promotions(self, snapshot: ClusterSnapshot) -> None:
        if self.promotions_before is None:
            self.promotions_before = snapshot.promotion_count
        new_promotions = snapshot.promotion_count - self.promotions_before
        while len(self.promotion_times_s) < new_promotions:
            self.promotion_times_s.append(snapshot.at_s - self.started_s)


def run_demo(options: DemoOptions) -> int:
    """Run the demo until the promotion goal, the time limit or Ctrl-C, and return the exit code."""
    console = Console()
    if importlib.util.find_spec("torch") is None:
        sys.stderr.write(f"ringrift-node demo: {MISSING_TORCH_MESSAGE}\n")
        return 2
    requested = DemoClusterLayout(options.base_port, options.voters, options.followers)
    resumed = not options.fresh and (options.data_dir / MARKER).exists()
    try:
        plan = load_or_create_cluster_layout(options.data_dir.absolute(), requested, options.fresh)
    except DemoError as error:
        sys.stderr.write(f"ringrift-node demo: {error}\n")
        return 2
    counts = {"--voters": (options.voters, plan.voters), "--followers": (options.followers, plan.followers)}
    for option, (requested_count, stored_count) in counts.items():
        if option in options.given_options and requested_count != stored_count:
            sys.stderr.write(
                f"ringrift-node demo: cannot apply {option} {requested_count}, because the cluster in "
                f"{options.data_dir} has {stored_count}; omit the option, or add --fresh to create a new cluster\n"
            )
            return 2
    if plan != requested:
        reason = (
            "resuming the existing cluster in the data directory; use --fresh to create a new one"
            if resumed
            else "the requested ports are in use"
        )
        console.print(f"running {plan} instead of {requested}: {reason}", highlight=False, soft_wrap=True)
    # Divide the cores among the followers so that a small machine is not oversubscribed.
    slots = max(count_usable_cores() // max(plan.followers, 1), 1)
    nodes = NodeProcesses(plan, options.data_dir.absolute(), slots)
    return asyncio.run(_DemoSession(options, nodes, console).run())


class _DemoSession:
    def __init__(self, options: DemoOptions, nodes: NodeProcesses, console: Console) -> None:
        self._options = options
        self._nodes = nodes
        self._console = console
        self._stop = asyncio.Event()
        self._progress = _DemoPromotionTracker()
        self._rate = GameThroughputMeter()
        self._snapshot = ClusterSnapshot()

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for signal_number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(signal_number, self._stop.set)
        plan = self._nodes.plan
        self._print(
            f"starting the cluster (voters: {plan.voters}, followers: {plan.followers}) in {self._nodes.folder}"
        )
        self._nodes.start()
        self._progress.started_s = loop.time()
        reason = ""
        try:
            transport = OwnerOnlyTransport(httpx.AsyncHTTPTransport(trust_env=False), "choose another --base-port")
            async with httpx.AsyncClient(timeout=5.0, transport=transport, trust_env=False) as http:
                self._observer = ClusterObserver([plan.node_url(name) for name in plan.node_names], http)
                await self._wait_for_leader()
                await self._apply_demo_settings(http)
                api = plan.node_url(plan.node_names[0])
                self._print(f"open the dashboard at {api} or run: ringrift-node status")
                if other_cluster_note := build_other_cluster_env_warning():
                    self._print(other_cluster_note)
                if api != DEFAULT_API or find_saved_cluster():
                    self._print(f"to use this cluster from another terminal, run: export RINGRIFT_API={api}")
                reason = await self._supervise_until_demo_ends()
        except DemoError as error:
            reason = str(error)
        finally:
            elapsed = loop.time() - self._progress.started_s
            self._print("stopping: jobs first, then followers, then voters")
            killed = await asyncio.to_thread(self._nodes.stop)
            if killed:
                self._print(f"killed nodes that did not stop in time: {', '.join(killed)}")
            orphan_count = await asyncio.to_thread(self._nodes.terminate_job_processes)
            if orphan_count:
                self._print(f"terminated job processes left behind by crashed nodes: {orphan_count}")
        self._print(
            view.format_run_summary(
                self._snapshot, elapsed, self._progress.promotion_times_s, self._nodes.restart_messages
            )
        )
        path = view.plot_rating_chart(self._snapshot, self._nodes.folder)
        if path is not None:
            self._print(f"Elo chart: {path}")
        if reason:
            sys.stderr.write(f"ringrift-node demo: {reason}\n")
            return 1
        return 0

    def _print(self, message: str) -> None:
        self._console.print(message, highlight=False, soft_wrap=True)

    async def _poll_cluster(self, *, full_refresh: bool) -> ClusterSnapshot | None:
        """Restart the nodes that have exited, and update the snapshot. Return None if no node responds."""
        self._nodes.restart_exited_nodes()
        snapshot = await self._observer.poll_snapshot(self._snapshot, full_refresh=full_refresh)
        self._snapshot = snapshot or self._snapshot
        return snapshot

    async def _wait_for_leader(self) -> None:
        loop = asyncio.get_running_loop()
        while loop.time() - self._progress.started_s < STARTUP_TIMEOUT_S:
            snapshot = await self._poll_cluster(full_refresh=True)
            if snapshot and snapshot.status["leader_id"] and snapshot.status["ready"]:
                return
            await self._sleep_unless_stopped(0.2)
            if self._stop.is_set():
                raise DemoError("interrupted before the cluster elected a leader")
        first_node = self._nodes.plan.node_names[0]
        log_excerpt = f"last lines of {self._nodes.log_file_path(first_node)}:\n{self._nodes.read_log_tail(first_node)}"
        raise DemoError(f"no leader was elected within {STARTUP_TIMEOUT_S:g} s; {log_excerpt}")

    async def _apply_demo_settings(self, http: httpx.AsyncClient) -> None:
        """Apply the demo's cluster settings, leaving existing settings unchanged."""
        loop, plan = asyncio.get_running_loop(), self._nodes.plan
        voters = VoterConnection({name: plan.node_url(name) for name in plan.node_names[: plan.voters]}, http)
        commands = settings_profiles.encode_profile_commands(settings_profiles.Profile.DEMO)
        last_error = "startup timed out or was interrupted before the first attempt"
        while loop.time() - self._progress.started_s < STARTUP_TIMEOUT_S and not self._stop.is_set():
            try:
                results = (await voters.propose(commands, PROPOSE_TIMEOUT_S)).results
            except ReplicaError as error:
                last_error = str(error)
            else:
                # Some settings require a feature level that a new cluster only sets shortly after electing its leader.
                rejections = [r for r in results if isinstance(r, Rejected) and r.code != Code.CONFLICT]
                if not rejections:
                    return
                last_error = rejections[0].detail
            await self._sleep_unless_stopped(0.2)
        raise DemoError(f"failed to apply the demo's cluster settings: {last_error}")

    async def _supervise_until_demo_ends(self) -> str:
        """Display progress and restart crashed nodes until the run ends. Return an error message, or "" on success."""
        options = self._options
        loop = asyncio.get_running_loop()
        poll_count = 0
        is_live = self._console.is_terminal and not options.headless
        with Live(console=self._console, auto_refresh=False, transient=True) if is_live else nullcontext() as live:
            while not self._stop.is_set():
                snapshot = await self._poll_cluster(full_refresh=poll_count % POLLS_PER_FULL_REFRESH == 0)
                poll_count += 1
                elapsed = loop.time() - self._progress.started_s
                if snapshot is not None:
                    self._progress.record_promotions(snapshot)
                    self._rate.add_sample(snapshot)
                self._show_progress(live, elapsed, poll_count)
                promotions = len(self._progress.promotion_times_s)
                if options.until_promotions is not None and promotions >= options.until_promotions:
                    await self._wait_for_final_rating()
                    return ""
                if options.minutes is not None and elapsed > options.minutes * 60:
                    if options.until_promotions is None:
                        return ""
                    return (
                        f"time limit of {options.minutes:g} min reached after "
                        f"{promotions} of {options.until_promotions} promotions"
                    )
                await self._sleep_unless_stopped(POLL_INTERVAL_S)
        if options.until_promotions is not None:
            return f"stopped after {len(self._progress.promotion_times_s)} of {options.until_promotions} promotions"
        return ""

    async def _wait_for_final_rating(self) -> None:
        """Wait for the newest champion to be rated so that the summary can show its Elo rating."""
        self._print("promotion goal reached; waiting for the newest champion to be rated")
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        deadline = started_s + FINAL_RATING_TIMEOUT_S
        while loop.time() < deadline and not self._stop.is_set():
            if snapshot := await self._poll_cluster(full_refresh=True):
                pending_evaluations = snapshot.status["work_queue"]["by_type"].get("evaluation", {}).get("pending", 0)
                is_evaluating = any(job["work_type"] == "evaluation" for job in snapshot.jobs)
                if loop.time() - started_s > 4 * POLL_INTERVAL_S and not is_evaluating and not pending_evaluations:
                    return
            await self._sleep_unless_stopped(POLL_INTERVAL_S)

    async def _sleep_unless_stopped(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._stop.wait()

    def _show_progress(self, live: Live | None, elapsed: float, poll_count: int) -> None:
        snapshot = self._snapshot
        if live is not None:
            pids = {name: self._nodes.node_pid(name) for name in self._nodes.plan.node_names}
            live.update(
                render_screen(snapshot, self._rate.per_second, elapsed, self._nodes.restart_messages, pids),
                refresh=True,
            )
        elif poll_count % 10 == 1:
            status = snapshot.status
            self._print(
                f"{elapsed:6.0f} s  leader {status.get('leader_id')}  term {status.get('term')}  "
                f"games {snapshot.completed_game_count + snapshot.running_job_game_count:,} "
                f"({self._rate.per_second:.1f}/s)  "
                f"promotions {snapshot.promotion_count}  running "
                + (", ".join(f"{j['work_type']} {j['config']}" for j in snapshot.jobs) or "nothing")
            )

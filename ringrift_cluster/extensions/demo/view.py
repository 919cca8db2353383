"""Output of the demo: a live terminal view, and a final summary with an Elo chart."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
from rich.console import Group, RenderableType
from rich.panel import Panel
from rich.progress_bar import ProgressBar
from rich.table import Column, Table
from rich.text import Text

Json = dict[str, Any]


@dataclass(frozen=True)
class ClusterSnapshot:
    """The state of the cluster at one point in time. The fields are empty if no node has responded."""

    status: Json = field(default_factory=dict)
    peers: list[Json] = field(default_factory=list)
    jobs: list[Json] = field(default_factory=list)
    rankings: dict[str, list[Json]] = field(default_factory=dict)
    #: Time at which the snapshot was taken, on the monotonic clock.
    at_s: float = 0.0
    #: URL of the node that responded.
    source: str = ""

    @property
    def promotion_count(self) -> int:
        return sum(t["promotions"] for t in self.status.get("totals", {}).values())

    @property
    def completed_game_count(self) -> int:
        """Number of self-play games from completed jobs, with each job counted once."""
        return sum(t["games"] for t in self.status.get("totals", {}).values())

    @property
    def running_job_game_count(self) -> int:
        """Number of games finished so far by self-play jobs that are still running."""
        return sum(j["counts"].get("games", 0) for j in self.jobs if j["work_type"] == "selfplay")


class ClusterObserver:
    """Polls the cluster state over HTTP, using the same node for as long as it responds."""

    def __init__(self, urls: Sequence[str], http: httpx.AsyncClient) -> None:
        self._urls = list(urls)
        self._http = http

    async def poll_snapshot(self, previous: ClusterSnapshot, *, full_refresh: bool) -> ClusterSnapshot | None:
        """Return a new snapshot, or None if no node responds.

        Nodes and ratings change slowly, so they are refreshed only if `full_refresh` is true.
        """
        for _ in range(len(self._urls)):
            url = self._urls[0]
            try:
                return await self._fetch_snapshot(url, previous, full_refresh)
            except httpx.HTTPError, KeyError, ValueError:
                # The node is down or still catching up, so try the next node.
                self._urls.append(self._urls.pop(0))
        return None

    async def _fetch_snapshot(self, url: str, previous: ClusterSnapshot, full_refresh: bool) -> ClusterSnapshot:
        status, jobs = await asyncio.gather(
            self._fetch_json(f"{url}/status"), self._fetch_json(f"{url}/jobs?limit=100")
        )
        peers, rankings = previous.peers, previous.rankings
        if full_refresh or not peers:
            responses = await asyncio.gather(
                self._fetch_json(f"{url}/peers?limit=200"), self._fetch_json(f"{url}/elo/rankings")
            )
            peers, rankings = responses[0]["peers"], responses[1]["configs"]
        return ClusterSnapshot(status, peers, jobs["active_jobs"], rankings, asyncio.get_running_loop().time(), url)

    async def _fetch_json(self, url: str) -> Json:
        response = await self._http.get(url)
        response.raise_for_status()
        body: Json = response.json()
        return body


CHART_FILENAME = "elo.png"


def get_untrained_and_champion_ratings(snapshot: ClusterSnapshot) -> dict[str, tuple[float, float]]:
    """Return the ratings of the untrained model and the champion for each game config in which both are rated."""
    ratings = {}
    for config, rankings in snapshot.rankings.items():
        untrained_elo = next((r["elo"] for r in rankings if r["generation"] == 0), None)
        champion_elo = next((r["elo"] for r in rankings if r["status"] == "champion"), None)
        if untrained_elo is not None and champion_elo is not None:
            ratings[config] = (float(untrained_elo), float(champion_elo))
    return ratings


def format_run_summary(
    snapshot: ClusterSnapshot, elapsed_s: float, promotion_times_s: Sequence[float], restart_messages: Sequence[str]
) -> str:
    """Return a plain-text summary of the run."""
    status = snapshot.status
    lines = [
        (
            f"ran for {elapsed_s:.0f} s; total promotions: {snapshot.promotion_count}, "
            f"games: {snapshot.completed_game_count:,}"
        )
    ]
    if promotion_times_s:
        lines.append("promotions in this run occurred at " + ", ".join(f"{t:.0f} s" for t in promotion_times_s))
    for config, totals in sorted(status.get("totals", {}).items()):
        lines.append(
            f"  {config:<14} games {totals['games']:>7,}  training jobs {totals['training_jobs']:>3}  "
            f"evaluation games {totals['evaluation_games']:>6,}  promotions {totals['promotions']}"
        )
    for config, (untrained_elo, champion_elo) in sorted(get_untrained_and_champion_ratings(snapshot).items()):
        lines.append(
            f"  {config:<14} untrained {untrained_elo:.0f} Elo, champion {champion_elo:.0f} Elo "
            f"({champion_elo - untrained_elo:+.0f})"
        )
    failed = status.get("work_queue", {}).get("by_status", {}).get("failed", 0)
    if failed:
        lines.append(f"permanently failed work items: {failed}; see ringrift-node work list --status failed")
    if restart_messages:
        lines.append(f"automatic node restarts: {len(restart_messages)}; most recent: {restart_messages[-1]}")
    if status:
        lines.append(f"log index {status['applied']}, term {status['term']}, digest {status['digest'][:16]}")
    return "\n".join(lines)


def plot_rating_chart(snapshot: ClusterSnapshot, folder: Path) -> Path | None:
    """Plot ratings by model generation, with 95 % confidence intervals, and return the path of the image.

    Returns None if there are no ratings or matplotlib is not installed.
    """
    if not snapshot.rankings:
        return None
    try:
        from matplotlib.figure import Figure
    except ImportError:
        return None

    figure = Figure(figsize=(9, 5.5), layout="tight")
    axes = figure.subplots()
    for config, rankings in sorted(snapshot.rankings.items()):
        rated_models = sorted((r for r in rankings if r["generation"] >= 0), key=lambda r: r["generation"])
        if rated_models:
            _plot_ratings_by_generation(axes, config, rated_models)
    axes.axhline(400, color="grey", linewidth=1, linestyle="--")
    axes.text(0, 400, " random player (fixed rating)", color="grey", va="bottom")
    axes.set(xlabel="generation", ylabel="Elo")
    axes.set_title("Ratings by generation (bars: 95 % CI; filled: current or former champion)")
    if axes.get_legend_handles_labels()[0]:
        axes.legend(loc="best")
    axes.locator_params(axis="x", integer=True)
    axes.grid(alpha=0.25)
    path = folder / CHART_FILENAME
    figure.savefig(path, dpi=120)
    return path


def _plot_ratings_by_generation(axes: object, config: str, rated_models: list[Json]) -> None:
    champions = [r for r in rated_models if r["status"] in ("champion", "former")]
    non_champions = [r for r in rated_models if r not in champions]
    line = axes.errorbar(  # type: ignore[attr-defined]
        [r["generation"] for r in champions],
        [r["elo"] for r in champions],
        yerr=[1.96 * r["stderr"] for r in champions],
        marker="o",
        capsize=3,
        label=config,
    )
    axes.plot(  # type: ignore[attr-defined]
        [r["generation"] for r in non_champions],
        [r["elo"] for r in non_champions],
        linestyle="",
        marker="o",
        markerfacecolor="none",
        color=line[0].get_color(),
    )


#: Length of the window over which the rate of games per second is averaged.
RATE_WINDOW_S = 30.0
#: Number of ratings shown for each game config.
MAX_RATINGS_SHOWN = 4


class GameThroughputMeter:
    """Computes games per second from cumulative counts. The rate is never negative, even if a job restarts."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()

    def add_sample(self, snapshot: ClusterSnapshot) -> None:
        games = snapshot.completed_game_count + snapshot.running_job_game_count
        max_games = max((g for _, g in self._samples), default=0)
        self._samples.append((snapshot.at_s, max(games, max_games)))
        while snapshot.at_s - self._samples[0][0] > RATE_WINDOW_S:
            self._samples.popleft()

    @property
    def per_second(self) -> float:
        if len(self._samples) < 2:
            return 0.0
        (t0, g0), (t1, g1) = self._samples[0], self._samples[-1]
        return (g1 - g0) / (t1 - t0) if t1 > t0 else 0.0


def render_screen(
    snapshot: ClusterSnapshot,
    rate: float,
    elapsed_s: float,
    restart_messages: Sequence[str],
    pids: dict[str, int | None],
) -> Group:
    """Render the complete terminal view."""
    parts: list[RenderableType] = [
        _render_status_panel(snapshot, rate, elapsed_s),
        _render_nodes_panel(snapshot, pids),
        _render_running_jobs_panel(snapshot),
    ]
    if snapshot.rankings:
        parts.append(_render_ratings_panel(snapshot))
    parts.append(_render_footer(restart_messages))
    return Group(*parts)


def _render_status_panel(snapshot: ClusterSnapshot, rate: float, elapsed_s: float) -> RenderableType:
    status = snapshot.status
    if not status:
        return Panel(Text("waiting for a node to respond", style="yellow"), title="ringrift-cluster")
    leader = status["leader_id"] or "none"
    queue = {k: v for k, v in status["work_queue"]["by_status"].items() if v}
    games = snapshot.completed_game_count + snapshot.running_job_game_count
    lines = Text.assemble(
        ("leader ", "dim"),
        (leader, "bold green" if status["leader_id"] else "bold red"),
        f"   term {status['term']}   index {status['applied']}   digest {status['digest'][:8]}\n",
        ("queue  ", "dim"),
        "   ".join(f"{name} {count}" for name, count in queue.items()) or "empty",
        ("\ngames  ", "dim"),
        f"{games:,}   {rate:.1f} per second   promotions ",
        (str(snapshot.promotion_count), "bold magenta"),
        f"   up {int(elapsed_s) // 60}:{int(elapsed_s) % 60:02d}",
    )
    if status.get("stalled"):
        lines.append(f"\nno jobs are running: {status['stalled']['sentence']}", style="yellow")
    return Panel(lines, title="ringrift-cluster", subtitle=f"from {snapshot.source}")


def _render_nodes_panel(snapshot: ClusterSnapshot, pids: dict[str, int | None]) -> RenderableType:
    table = Table(Column("node", style="cyan"), "role", "state", "slots", "pid", "address", expand=True, box=None)
    peers = {p["peer"]: p for p in snapshot.peers}
    leader = snapshot.status.get("leader_id")
    for name, pid in pids.items():
        peer: Json = peers.get(name, {})
        state = str(peer.get("status", "-")) if pid else "down"
        colour = {"alive": "green", "suspect": "yellow", "-": "dim"}.get(state, "red")
        role = "leader" if name == leader else str(peer.get("role", "-"))
        used = sum(1 for j in snapshot.jobs if j["peer"] == name)
        slots = f"{used}/{peer.get('facts', {}).get('cpu_slots', 0)}" if peer else "-"
        table.add_row(name, role, Text(state, style=colour), slots, str(pid or "-"), str(peer.get("address", "")))
    return Panel(table, title="nodes")


def _render_running_jobs_panel(snapshot: ClusterSnapshot) -> RenderableType:
    columns = (Column(name, no_wrap=True) for name in ("job", "node", "state", "progress", ""))
    table = Table(*columns, expand=True, box=None)
    for job in snapshot.jobs:
        done, total, unit = _read_job_progress(job)
        bar = ProgressBar(total=max(total, 1), completed=min(done, total), width=24) if total else Text("")
        table.add_row(job["job"], job["peer"], job["actual"], bar, f"{done:,}/{total:,} {unit}" if total else "")
    if not snapshot.jobs:
        table.add_row(Text("no jobs are running", style="dim"), "", "", "", "")
    return Panel(table, title="running jobs")


def _read_job_progress(job: Json) -> tuple[int, int, str]:
    for unit, total in job["total"].items():
        return int(job["counts"].get(unit, 0)), int(total), unit
    return 0, 0, ""


def _render_ratings_panel(snapshot: ClusterSnapshot) -> RenderableType:
    number_columns = (Column(name, justify="right") for name in ("Elo", "+-", "games"))
    table = Table("config", "participant", *number_columns, "status", expand=True, box=None)
    for config, rows in snapshot.rankings.items():
        for n, row in enumerate(rows[:MAX_RATINGS_SHOWN]):
            generation = f"generation {row['generation']}" if row["generation"] >= 0 else row["participant"]
            style = {"champion": "bold green", "baseline": "dim"}.get(row["status"], "")
            cells = (f"{row['elo']:.0f}", f"{row['stderr']:.0f}", str(row["games"]), row["status"])
            table.add_row(config if n == 0 else "", generation, *cells, style=style)
    return Panel(table, title="Elo (the random player is fixed at 400)")


def _render_footer(restart_messages: Sequence[str]) -> RenderableType:
    text = Text(
        "To test recovery, kill -9 the leader, a follower or a job process.   Ctrl-C stops the demo.", style="dim"
    )
    for line in list(restart_messages)[-3:]:
        text.append(f"\n{line}", style="yellow")
    return text

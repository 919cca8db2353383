"""The clusters of the `interfaces` benchmark.

Each has one voter, which has trained the starter project and holds its files, and followers that hold no files. The
aged cluster also has the simulated history of the config `game`, whose files do not exist.
"""

from __future__ import annotations

import hashlib
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from statemachine.commands.peers import DrainPeer
from statemachine.schema.tables import TABLES
from tests.bench.aged_history import add_history
from tests.bench.aged_nodes import RATINGS, TIMEOUT_S, create_cluster, report_results, start_nodes
from tests.bench.aged_sample import GENERATIONS_PER_DAY, Tables, simulate_sample
from tests.bench.releases import CURRENT, Release
from tests.simulation.generations.workloads import KEY
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

CLUSTERS = ("small", "aged")
MACHINES, DAYS = 40, 90
TRAINED_CONFIG = "connect-four"
#: `losses` and the dashboard show 10 training runs. The controllers of the aged cluster pause longer between passes.
SMALL_GENERATIONS, AGED_GENERATIONS = 10, 3
SWEEP_LINES = 100
#: The sizes with which a generation of the starter project takes about a second.
QUICK_SIZES = {"games_per_job = 200": 4, "ahead_games = 800": 4, "games_between = 400": 4, "window_games = 2000": 8}


class Site(NamedTuple):
    """A running cluster of one release."""

    release: Release
    voter_url: str
    #: The followers' ports. A follower keeps the files that pass through it, so each link has its own.
    gateway_ports: list[int]
    #: The values of the placeholders in the rows, such as `{job}`.
    names: dict[str, str]

    def build_command(self, url: str, *arguments: str) -> list[str]:
        return ["env", f"RINGRIFT_API={url}", *self.release.build_command(*arguments)]

    def run_command(self, *arguments: str) -> str:
        """Run a command at the voter, without the delay of a link."""
        command = self.build_command(self.voter_url, *arguments)
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if result.returncode:
            raise RuntimeError(f"`{' '.join(arguments)}` failed: {result.stderr.strip() or result.stdout.strip()}")
        return result.stdout


def load_aged_tables() -> Tables:
    """Return the state of day 90. Building it takes over a minute, so it is cached until its sources change."""
    sources = sorted([*CURRENT.tree.glob("statemachine/schema/*.py"), *CURRENT.tree.glob("tests/bench/aged_[hs]*.py")])
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sources)).hexdigest()
    path = CURRENT.tree / ".cache" / f"aged-tables-{digest[:12]}.msgpack"
    if not path.exists():
        tables = add_history(simulate_sample("project", MACHINES), DAYS, GENERATIONS_PER_DAY["project", MACHINES])
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(msgspec.msgpack.encode(tables))
    encoded_tables = msgspec.msgpack.decode(path.read_bytes(), type=dict[str, msgspec.Raw])
    return {name: msgspec.msgpack.decode(rows, type=list[TABLES[name]]) for name, rows in encoded_tables.items()}


@contextmanager
def run_site(release: Release, tables: Tables | None, gateway_count: int) -> Iterator[Site]:
    """Run the aged cluster with these tables, or else the small cluster."""
    release.compile_modules()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        if tables is None:
            cluster = TestCluster(folder, 1, gateway_count, cpu_slots=0)
            cluster.configure_nodes()
        else:
            # The voter would wait for permanent machines to copy each new model.
            peers = [replace(peer, ephemeral=True) for peer in tables["peers"]]
            cluster = create_cluster(tables | {"peers": peers}, folder, 1, gateway_count)
        stack.callback(cluster.stop)
        voter, *gateways = cluster.nodes.values()
        voter.cpu_slots = 2
        for node in cluster.nodes.values():
            release.install(node)
        start_nodes([voter])
        if tables is not None:
            # The simulated machines would be assigned the real jobs.
            voter.propose(*(DrainPeer(peer.peer, drain=True) for peer in tables["peers"]))
            has_ended = threading.Event()
            stack.callback(has_ended.set)
            threading.Thread(target=report_results, args=(voter, tables, has_ended), daemon=True).start()
        (folder / "lines").write_text("".join(f"expr {number}\n" for number in range(1, SWEEP_LINES + 1)))
        site = Site(release, voter.url, [node.port for node in gateways], {"folder": str(folder)})
        _train_project(site, voter, folder / "project", SMALL_GENERATIONS if tables is None else AGED_GENERATIONS)
        site.names.update(_create_records(site, voter, TRAINED_CONFIG if tables is None else KEY))
        start_nodes(gateways)
        for node in cluster.nodes.values():
            node.get(RATINGS, TIMEOUT_S)
        yield site


def _train_project(site: Site, voter: NodeProcess, project: Path, generations: int) -> None:
    wait_until(lambda: voter.get("/status", TIMEOUT_S)["feature_level"] > 1, "the feature level", TIMEOUT_S)
    site.run_command("init", str(project))
    text = (project / "ringrift.toml").read_text()
    for line, size in QUICK_SIZES.items():
        text = text.replace(line, f"{line.partition(' ')[0]} = {size}")
    (project / "ringrift.toml").write_text(f"{text}\n[loop.gate]\nfloor_games = 4\ncap_games = 4\n")
    site.run_command("projects", "add", str(project), "--no-try")
    site.run_command("configs", "pause", TRAINED_CONFIG, "--after-generations", str(generations))

    def has_finished() -> bool:
        models = voter.get(f"/models?config={TRAINED_CONFIG}")["models"]
        return len(models) > generations and not voter.get(f"/jobs?config={TRAINED_CONFIG}")["active_jobs"]

    wait_until(has_finished, f"{generations} generations", TIMEOUT_S)


def _create_records(site: Site, voter: NodeProcess, config: str) -> dict[str, str]:
    """Create one record of each kind that the history lacks, and return the names that the rows use."""
    site.run_command("run", "--id", "command", "--", "sh", "-c", "seq 1000")
    site.run_command("work", "add", "waiting", "--id", "waiting-item", "--force")
    site.run_command("tests", "start", TRAINED_CONFIG, "g1", "g2", "--id", "ab-test")
    site.run_command("tournament", "start", TRAINED_CONFIG, "g1", "g2", "g3", "--id", "cup")
    site.run_command("search", "start", "--space", "x=0..1", "--id", "search")
    # Only a config that is training can have a branch, and the pause of the cluster keeps its jobs from starting.
    branching = ("branch start {} fork training.params.epochs=1", "branch cancel {} fork")
    for line in ("pause", "resume {}", *branching, "pause {}", "resume"):
        site.run_command(*line.format(TRAINED_CONFIG).split())
    models = voter.get(f"/models?config={config}")["models"]
    training = voter.get(f"/jobs?ended=true&work_type=training&config={TRAINED_CONFIG}")["ended_jobs"][0]
    return {
        "config": config,
        "trained": TRAINED_CONFIG,
        "model": models[0]["digest"],
        "gating": voter.get(f"/tests?config={config}&kind=gating")["tests"][0]["test_id"],
        "job": training["job"],
        "job_prefix": training["job"][:-1],
        "work": training["work"],
        "games": voter.get(f"/artifacts?kind=games&config={TRAINED_CONFIG}")["artifacts"][0]["digest"],
    }

"""Code distribution: a node fetches, unpacks and builds a code version, and each job runs in its own copy."""

from __future__ import annotations

import errno
import hashlib
import io
import os
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from executors.agent import build_runner
from executors.drivers.local import LocalDriver
from executors.engines import version_players
from executors.jobs.cache_names import build_cache_name
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.process import job_processes
from executors.storage import packed_tree
from executors.storage.file_copies import remove_tree
from executors.storage.store import BlobStore
from ringrift_cluster.controllers.evaluation.failed_evaluations import CANNOT_PLAY
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork
from statemachine.schema.work import WorkStatus
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.tallies import wins_draws_losses
from statemachine.types import Input, PeerFacts
from tests.executors import sticks
from tests.executors.agents import OPTIONS, AgentNode, run_agent_node, run_async_test
from tests.executors.holders import Holder
from tests.support.memory_cluster import PATIENT
from tests.support.node_failures import count_recorded_failures
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

PLAY = """
import json, os, pathlib
here = pathlib.Path(__file__).parent
seen = {"had": " ".join(sorted(path.name for path in here.iterdir())), "built": (here / "built.txt").read_text()}
(here / "notes").write_text("mine")
(here / "built.txt").write_text("spoilt")
open(os.environ["RINGRIFT_JOB_DIR"] + "/result.json", "w").write(json.dumps({"metrics": seen}))
"""
#: each build leaves a line in a file outside of the tree
BUILD = (
    f"mkdir -p env/bin && ln -s {shlex.quote(sys.executable)} env/bin/python",
    "echo one >> {log}",
    "echo made > built.txt",
)
RUNS = Template(argv=("{python}", "{tree}/play.py"), project="othello")


class Fleet:
    """A newly joined node and a second node that stores the code versions."""

    def __init__(self, one: AgentNode, holders: list[Holder], log: Path) -> None:
        self.one, self.cluster, self.holders, self._log = one, one.cluster, holders, log
        self.cluster.change_setting("template/t", RUNS)

    def select(self, *build: str, number: int = 1, play: str = PLAY) -> ProjectVersion:
        """Add a code version with this program and build, and select it for new jobs."""
        source = self._log.parent / f"source{number}"
        source.mkdir()
        (source / "play.py").write_text(play)
        file = io.BytesIO()
        packed_tree.pack_source_tree(source, ["play.py"], file)
        data = file.getvalue() + bytes(number)  # what follows the compressed part is ignored
        self.holders.append(Holder(data))
        digest = hashlib.sha256(data).hexdigest()
        self.cluster.apply_commands(JoinPeer(f"h{number}", 1, "boot", "worker", self.holders[-1].address, PeerFacts()))
        self.cluster.apply_commands(RegisterArtifact(digest, len(data), "project", "", f"h{number}"))
        version = ProjectVersion(
            digest, build=tuple(one.replace("{log}", str(self._log)) for one in build), python="env/bin/python"
        )
        self.cluster.change_setting("project/othello", ProjectVersions((version,), digest))
        return version

    def begin(self, work: str) -> None:
        self.cluster.add_work(work, "t")
        self.cluster.place_work(work, "n1")

    async def completed(self, work: str) -> dict[str, str]:
        await wait_until_async(lambda: self.cluster.work(work).status is WorkStatus.COMPLETED)
        return self.cluster.work(work).metrics

    async def lacks(self, version: ProjectVersion) -> str:
        await wait_until_async(lambda: version.digest in self.cluster.state.index.lacking)
        return self.cluster.state.peers["n1"].lacking[version.digest]

    @property
    def builds(self) -> int:
        return len(self._log.read_text().splitlines()) if self._log.exists() else 0


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Callable[..., None]]:
    holders: list[Holder] = []

    def go(test: Callable[[Fleet], Any], **agent: Any) -> None:
        async def steps() -> None:
            async with run_agent_node(tmp_path / "node", PATIENT, **agent) as one:
                await test(Fleet(one, holders, tmp_path / "builds.log"))

        run_async_test(steps)

    yield go
    for holder in holders:
        holder.close()


def building(one: AgentNode) -> list[int]:
    """Return the process IDs of running builds."""
    places = [str(path) for path in (one.data_dir / "projects").glob("*/build")]
    return [pid for place in places for pid in job_processes.find_job_pids(place, "RINGRIFT_JOB_DIR")]


def test_jobs_that_start_together_wait_for_one_build_and_write_into_copies_of_their_own(fleet: Any) -> None:
    async def go(one: Fleet) -> None:
        version = one.select(*BUILD)
        one.begin("a")
        one.begin("b")
        for work in ("a", "b"):
            names = ".venv-build __pycache__ built.txt env play.py"
            assert await one.completed(work) == {"built": "made\n", "had": names}
        one.begin("c")
        assert (await one.completed("c"))["built"] == "made\n"
        assert one.builds == 1
        remove_tree(one.one.data_dir / "projects")
        one.begin("d")
        await one.completed("d")
        assert one.builds == 2, "somebody has deleted it"
        await wait_until_async(lambda: one.cluster.state.peers["n1"].programs == {version.digest: ""})

    fleet(go)


@pytest.mark.parametrize(("python", "builds"), [("", 2), ("env/bin/python", 1)])
def test_a_build_for_the_python_of_the_node_is_repeated_when_that_version_changes(
    fleet: Any, monkeypatch: pytest.MonkeyPatch, python: str, builds: int
) -> None:
    async def go(one: Fleet) -> None:
        version = msgspec.structs.replace(one.select(*BUILD), python=python)
        one.cluster.change_setting("project/othello", ProjectVersions((version,), version.digest))
        for work, cache_tag in (("a", "cpython-311"), ("b", "cpython-314")):
            node_sys = SimpleNamespace(executable=sys.executable, implementation=SimpleNamespace(cache_tag=cache_tag))
            monkeypatch.setattr("executors.agent.project_builds.sys", node_sys)
            one.begin(work)
            await one.completed(work)
        assert one.builds == builds

    fleet(go)


def test_a_build_that_fails_costs_no_attempt_and_the_next_version_runs(fleet: Any) -> None:
    async def go(one: Fleet) -> None:
        version = one.select(f"echo {'very ' * 100} long >&2; echo no such compiler >&2; exit 3")
        one.begin("a")
        said = await one.lacks(version)
        assert version.digest[:12] in said
        assert "othello" in said
        assert "no such compiler" in said
        await wait_until_async(lambda: one.cluster.work("a").status is WorkStatus.PENDING)
        assert (one.cluster.work("a").attempts, count_recorded_failures(one.cluster.state.peers["n1"])) == (0, 0)
        one.select(*BUILD, number=2)
        one.begin("b")
        await one.completed("b")

    fleet(go)


def test_insufficient_disk_space_for_a_version_is_a_machine_fault(fleet: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(packed: Path, folder: Path) -> None:
        folder.mkdir(parents=True)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async def go(one: Fleet) -> None:
        monkeypatch.setattr(packed_tree, "unpack_source_tree", full)
        version = one.select(*BUILD)
        one.begin("a")
        assert os.strerror(errno.ENOSPC) in await one.lacks(version)
        assert one.cluster.work("a").attempts == 0
        assert not list((one.one.data_dir / "projects").glob("*/tree"))

    fleet(go)


def test_build_stops_with_its_node_and_reruns_after_a_restart(fleet: Any, tmp_path: Path) -> None:
    async def go(one: Fleet) -> None:
        go_on = tmp_path / "go-on"
        one.select(f"test -e {go_on} || sleep 600", *BUILD)
        one.begin("a")
        await wait_until_async(lambda: building(one.one))
        await one.one.crash()
        await wait_until_async(lambda: not building(one.one))
        go_on.touch()
        await one.one.restart_agent()
        await one.one.wait_until_joined()
        await wait_until_async(lambda: one.cluster.work("a").status is WorkStatus.PENDING or one.builds)
        if one.cluster.work("a").status is WorkStatus.PENDING:
            one.cluster.place_work("a", "n1")
        await one.completed("a")
        await one.one.crash()
        await one.one.restart_agent()
        await one.one.wait_until_joined()
        one.begin("b")
        await one.completed("b")
        assert one.builds == 1

    fleet(go)


@pytest.mark.parametrize(("resource", "limit"), [("time", "60 min"), ("disk", "50 %")])
def test_build_that_exceeds_its_limits_is_terminated(
    fleet: Any, monkeypatch: pytest.MonkeyPatch, resource: str, limit: str
) -> None:
    monkeypatch.setattr(build_runner, "RENEW_S", 0.1)
    disk = SimpleNamespace(total=2**40, used=0, free=2**40)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)

    async def go(one: Fleet) -> None:
        version = one.select("sleep 600")
        one.begin("a")
        await wait_until_async(lambda: building(one.one))
        if resource == "disk":
            disk.free = 0
        else:
            one.cluster.advance_clock(build_runner.BUILD_TIMEOUT_S)
        assert limit in await one.lacks(version)
        assert not building(one.one)

    fleet(go, options=replace(OPTIONS, disk_floor=FreeSpaceThreshold(50.0, 2**39)))


def test_unused_versions_are_deleted_to_free_space(fleet: Any, tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path / "node/artifacts")

    async def go(one: Fleet) -> None:
        one.select(*BUILD)
        one.begin("a")
        await one.completed("a")
        await wait_until_async(lambda: not one.one.agent.runners)
        used = one.select(*BUILD, f"until test -e {tmp_path}/go; do sleep 0.05; done", number=2)
        one.begin("b")
        projects = one.one.agent.resources.store.projects
        await wait_until_async(lambda: building(one.one))
        assert await projects.delete_unused_builds(3600.0) == 0
        assert await projects.delete_unused_builds() == 1
        (tmp_path / "go").touch()
        await wait_until_async(lambda: projects.built_version_digests == {used.digest})
        blobs.quota_bytes = 1
        await one.one.agent.storage.evictor.evict()
        await one.completed("b")
        await wait_until_async(lambda: not one.one.agent.runners)
        await one.one.agent.storage.evictor.evict()
        assert not projects.built_version_digests
        assert not list((one.one.data_dir / "projects").iterdir())

    fleet(go, blobs=blobs)


def test_code_versions_share_a_cache_that_is_evicted_before_their_builds(fleet: Any, tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path / "node/artifacts")
    play = """
import json, os, pathlib
cache = pathlib.Path(os.environ["JAX_COMPILATION_CACHE_DIR"]).parent
metrics = {"found": len(os.listdir(cache))}
(cache / os.environ["RINGRIFT_JOB_ID"]).write_bytes(bytes(1_000_000))
open(os.environ["RINGRIFT_JOB_DIR"] + "/result.json", "w").write(json.dumps({"metrics": metrics}))
"""

    async def go(one: Fleet) -> None:
        for number, work in enumerate("ab"):
            one.select(*BUILD, number=number, play=play)
            one.begin(work)
            assert await one.completed(work) == {"found": str(number)}
        await wait_until_async(lambda: not one.one.agent.runners)
        blobs.quota_bytes = 1_000_000
        await one.one.agent.storage.evictor.evict()
        await wait_until_async(lambda: not list((one.one.data_dir / "job-caches").iterdir()))
        assert len(one.one.agent.resources.store.projects.built_version_digests) == 2

    fleet(go, blobs=blobs)


def test_ssh_host_reports_that_it_cannot_receive_projects(fleet: Any, tmp_path: Path) -> None:
    async def go(one: Fleet) -> None:
        version = one.select(*BUILD)
        one.begin("a")
        assert "othello" in await one.lacks(version)
        assert one.builds == 0
        assert version.digest in one.one.agent.runtime.program_failures.list_current_failures(2.0**60), (
            "it is never retried"
        )

    # As on an SSH host, an agent that is given its driver has no build cache.
    with ThreadPoolExecutor(4) as threads:
        fleet(go, driver=LocalDriver(tmp_path / "node", threads, threads))


def meet(one: Fleet, new: ProjectVersion, old: ProjectVersion) -> dict[str, str]:
    """Play one model against itself under two code versions, and return the players."""
    one.cluster.change_setting("project/othello", ProjectVersions((old, new), new.digest))
    one.cluster.change_setting(
        "template/answer", Template(("{python}", "{tree}/play.py", "{model}"), project="othello")
    )
    one.cluster.change_setting(
        f"template/{version_players.TEMPLATE}", version_players.build_version_match_job_template()
    )
    stage = Stage("answer")
    one.cluster.change_setting(
        "config/sticks_2p", GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage), play=stage)
    )
    data = b"a net"
    one.holders.append(Holder(data))
    model = hashlib.sha256(data).hexdigest()
    one.cluster.apply_commands(
        JoinPeer("holder", 1, "boot", "worker", one.holders[-1].address, PeerFacts()),
        RegisterArtifact(model, len(data), "model", "sticks_2p", "holder"),
    )
    players = {
        "a": version_players.format_model_at_version_name(model, new.digest),
        "b": version_players.format_model_at_version_name(model, old.digest),
    }
    params = {"groups": "2", "players": "2", "seed": "1"}
    params |= {f"participant_{side}": player for side, player in players.items()}
    inputs = tuple(Input(side, model) for side in "ab")
    template = version_players.TEMPLATE
    one.cluster.apply_commands(
        AddWork("match", "evaluation", "sticks_2p", template=template, params=params, inputs=inputs)
    )
    one.cluster.place_work("match", "n1")
    return players


def test_two_versions_play_each_other_in_one_evaluation(fleet: Any, tmp_path: Path) -> None:
    thinks = Path(sticks.program(tmp_path).argv[1]).read_text()

    async def go(one: Fleet) -> None:
        old = one.select(*BUILD, play=thinks.replace("str(left % 4 or 1)", '"1"'))
        players = meet(one, one.select(*BUILD, number=2, play=thinks), old)
        await one.completed("match")
        (row,) = one.cluster.state.matches.values()
        assert {row.result.a, row.result.b} == {*players.values()}
        won, _, lost = wins_draws_losses(row.result.tally)
        assert (won, lost) == (4, 0)

    fleet(go)


def test_the_engines_of_a_version_match_use_the_cache_of_their_project(fleet: Any, tmp_path: Path) -> None:
    marks_cache = 'import os; os.makedirs(os.environ["JAX_COMPILATION_CACHE_DIR"], exist_ok=True)\n'
    thinks = marks_cache + Path(sticks.program(tmp_path).argv[1]).read_text()

    async def go(one: Fleet) -> None:
        old = one.select(*BUILD, play=thinks)
        meet(one, one.select(*BUILD, number=2, play=thinks), old)
        await one.completed("match")
        (cache,) = (one.one.data_dir / "job-caches").iterdir()
        assert cache.name == build_cache_name(RUNS, "t")
        assert (cache / "files/jax").is_dir()

    fleet(go)


@pytest.mark.parametrize("fault", ["fetch", "build"])
def test_version_forfeits_on_a_build_failure_but_not_a_fetch_failure(fault: str, fleet: Any) -> None:
    async def go(one: Fleet) -> None:
        comes = fault == "build"
        old = one.select("echo no such compiler >&2; exit 3")
        if not comes:
            one.holders.append(Holder(status=500))
            one.cluster.apply_commands(JoinPeer("h1", 2, "boot", "worker", one.holders[-1].address, PeerFacts()))
        meet(one, one.select(*BUILD, number=2), old)
        await wait_until_async(lambda: one.cluster.work("match").reason)
        row = one.cluster.work("match")
        assert (CANNOT_PLAY.format("b") in row.reason) is comes
        assert (row.error_class, row.attempts) == (("user", 1) if comes else ("infrastructure", 0))

    fleet(go)


def test_a_build_gets_the_secrets_and_its_error_hides_them(tmp_path: Path) -> None:
    secrets = tmp_path / "secrets"
    secrets.touch(0o600)
    secrets.write_text("INDEX_KEY=hunter2-hunter2\n")
    holders: list[Holder] = []

    async def steps() -> None:
        async with run_agent_node(
            tmp_path / "node", options=replace(OPTIONS, program_env_file=secrets)
        ) as started_node:
            fleet = Fleet(started_node, holders, tmp_path / "builds.log")
            version = fleet.select("printenv INDEX_KEY | tee {log} && false")
            fleet.begin("w1")
            assert "hunter2" not in await fleet.lacks(version)

    try:
        run_async_test(steps)
    finally:
        for holder in holders:
            holder.close()
    assert (tmp_path / "builds.log").read_text() == "hunter2-hunter2\n"

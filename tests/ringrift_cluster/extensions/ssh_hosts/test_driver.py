"""Jobs on agentless SSH hosts, tested with a complete agent and a real SSH server."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from executors.agent.runner.job_runner import JobRunner
from executors.jobs.logs import JobLogReader
from ringrift_cluster.extensions.ssh_hosts.gateway import SshOptions
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import StopJob
from statemachine.schema.jobs import Actual
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import OutputRule, Restart, Template
from statemachine.types import Input
from tests.executors.agents import GAMES, KEEPS_A_PART, STUBBORN, WAIT, build_python_template
from tests.executors.hosts import run_ssh_gateway
from tests.support.job_logs import (
    FLOOD_OUTPUT,
    FLOOD_SUMMARY,
    FLOODS_AFTER_RESULT,
    assert_log_shows_output,
    read_whole_log,
)
from tests.support.sshd import Sshd, latin_1
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


@pytest.mark.smoke
async def test_a_job_on_a_host_completes_and_its_files_are_here_under_the_gateways_name(
    server: Sshd, tmp_path: Path
) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        peer = one.cluster.state.peers["h1"]
        assert (peer.role, peer.facts.labels, peer.facts.cpu_slots) == ("ssh", ("ssh",), 8)
        digest = one.blobs.add(b"an input" * 100_000)
        one.cluster.apply_commands(RegisterArtifact(digest, 800_000, "data", "", "gate"))
        code = "import sys; print(len(open('inputs/model').read()), flush=True)\n" + GAMES
        job = one.assign_job("w1", build_python_template(code), inputs=(Input("model", digest),))
        await one.wait_for_work_status("w1")
        assert "800000" in JobLogReader(one.data_dir).find_log(job.job).tail()
        (output,) = one.cluster.state.jobs[job.job].outputs
        assert one.blobs.path(output.digest).read_bytes() == b"five games of " + job.job.encode()
        await wait_until_async(lambda: one.cluster.state.artifacts[output.digest].holders == ("gate",))
        await wait_until_async(lambda: one.list_remote_job_dirs() == [])
        assert (one.root / "c1/h1/files" / digest).is_file()


async def test_a_result_survives_the_output_that_a_host_discards(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(FLOODS_AFTER_RESULT, summary=FLOOD_SUMMARY))
        await one.wait_for_work_status("w1")
        assert one.cluster.state.jobs[job.job].counts == {"games": 5}
        log = read_whole_log(JobLogReader(one.data_dir).find_log(job.job).folder)
        assert len(assert_log_shows_output(log, FLOOD_OUTPUT)) == 1


async def test_remote_failure_has_its_class_and_final_output(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template("import sys; sys.exit('board-marker')"))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert (row.error_class, row.exit_code) == ("user", 1)
        assert "board-marker" in row.error
        one.assign_job("w2", replace_tree(build_python_template(WAIT), "/nowhere/at/all"))
        await one.wait_for_work_status("w2", WorkStatus.PENDING)
        assert "/nowhere/at/all" in one.cluster.work("w2").reason
        assert one.cluster.work("w2").attempts == 0


async def test_job_that_kills_its_shim_on_a_host_counts_as_killed(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template("import os; os.kill(os.getppid(), 9)\n" + WAIT))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert (row.error_class, row.exit_code, one.cluster.work("w1").attempts) == ("user", 137, 0)


async def test_nobody_else_on_the_host_may_read_what_a_program_was_started_with(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        one.assign_job("w1", build_python_template(WAIT))
        jobs = one.root / "c1/h1/jobs"
        await wait_until_async(lambda: list(jobs.glob("*/exit.json")) or list(jobs.glob("*/pids.json")))
        (order,) = jobs.glob("*/order.json")
        assert [path.stat().st_mode & 0o777 for path in (jobs, order.parent, order)] == [0o700, 0o700, 0o600]


def replace_tree(template: Template, tree: str) -> Template:
    return Template(argv=template.argv, tree=tree)


async def test_stopped_job_keeps_partial_results_or_is_killed_if_it_hangs(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        kind = one.assign_job("w1", build_python_template(KEEPS_A_PART))
        await one.wait_for_output(kind.job, "up")
        one.cluster.apply_commands(StopJob(kind.job, kind.fence, "by hand"))
        await wait_until_async(lambda: one.cluster.state.jobs[kind.job].actual is Actual.STOPPED)
        assert one.cluster.state.jobs[kind.job].counts == {"games": 2}
        stubborn = one.assign_job("w2", build_python_template(STUBBORN, grace_ms=100))
        await one.wait_for_output(stubborn.job, "up")
        one.cluster.apply_commands(StopJob(stubborn.job, stubborn.fence, "by hand"))
        await wait_until_async(lambda: one.cluster.state.jobs[stubborn.job].actual is Actual.STOPPED)
        assert one.cluster.state.jobs[stubborn.job].counts == {}
        undeclared = one.assign_job("w3", build_python_template(KEEPS_A_PART.replace(', "stopped": True', "")))
        await one.wait_for_output(undeclared.job, "up")
        one.cluster.apply_commands(StopJob(undeclared.job, undeclared.fence, "by hand"))
        await wait_until_async(lambda: one.cluster.state.jobs[undeclared.job].actual is Actual.STOPPED)
        assert one.cluster.state.work["w3"].status == "pending"


@pytest.mark.parametrize("has_environment", [False, True])
async def test_uv_may_not_sync_a_linked_environment(has_environment: bool, server: Sshd, tmp_path: Path) -> None:
    programs = tmp_path / "tree" / (".venv" if has_environment else "tools") / "bin"
    programs.mkdir(parents=True)
    (programs / "python").touch()
    argv = ("sh", "-c", "echo no-sync=$UV_NO_SYNC.; sleep 60")
    async with run_ssh_gateway(server, tmp_path) as gateway:
        job = gateway.assign_job("w1", Template(argv, tree=str(tmp_path / "tree"), leave_out=(".venv",)))
        await gateway.wait_for_output(job.job, "no-sync=1." if has_environment else "no-sync=.")
        gateway.cluster.apply_commands(StopJob(job.job, job.fence, "by hand"))
        await wait_until_async(lambda: gateway.cluster.state.jobs[job.job].actual is Actual.STOPPED)


async def test_output_rules_and_the_result_command_work_on_the_host(server: Sshd, tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    tree.mkdir()
    (tree / "count.py").write_text("import json; print(json.dumps({'counts': {'matches': 3}}))")
    code = "open('out/a-17.jsonl', 'w').write('1\\n2\\n'); open('tree/b.txt', 'w').write('x'); open('out/no', 'w')"

    async with run_ssh_gateway(server, tmp_path) as one:
        rules = (OutputRule("a-*.jsonl", "games", "lines", "games"), OutputRule("tree/b.txt", "report"))
        argv = ("{python}", "{tree}/count.py")
        template = Template(build_python_template(code).argv, tree=str(tree), outputs=rules, result=argv, private=True)
        job = one.assign_job("w1", template)
        await one.wait_for_work_status("w1")
        row = one.cluster.state.jobs[job.job]
        assert row.counts == {"games": 2, "matches": 3}
        assert sorted(output.path for output in row.outputs) == ["a-17.jsonl", "tree/b.txt"]


async def test_a_host_waits_for_a_compressor_and_names_a_linked_output(server: Sshd, tmp_path: Path) -> None:
    rules = (OutputRule("games.gz", "games", "lines", "games"),)
    async with run_ssh_gateway(server, tmp_path) as gateway:
        script = "(sleep 0.2; seq 9) | gzip > out/games.gz &"
        compressing = gateway.assign_job("w1", Template(("sh", "-c", script), outputs=rules))
        await gateway.wait_for_work_status("w1")
        assert gateway.cluster.state.jobs[compressing.job].counts == {"games": 9}

        script = "seq 9 > out/shard-3; ln -s shard-3 out/games.gz"
        linking = gateway.assign_job("w2", Template(("sh", "-c", script), outputs=rules))
        await wait_until_async(lambda: gateway.cluster.state.jobs[linking.job].error)
        assert "shard-3" in gateway.cluster.state.jobs[linking.job].error


async def test_a_checkpoint_goes_with_its_item_from_host_to_host(server: Sshd, tmp_path: Path) -> None:
    code = """
import json, os, sys
if not os.path.exists("checkpoint/half"):
    open("checkpoint/half", "w").write("half")
    sys.exit(1)
open("result.json", "w").write(json.dumps({"counts": {"games": 1}}))
"""

    async with run_ssh_gateway(server, tmp_path) as one:
        one.assign_job("w1", build_python_template(code))
        await wait_until_async(lambda: one.cluster.state.work["w1"].status is WorkStatus.PENDING)
        (row,) = [row for row in one.cluster.state.artifacts.values() if row.kind == "checkpoint"]
        await wait_until_async(lambda: one.cluster.state.artifacts[row.digest].holders == ("gate",))
        shutil.rmtree(one.root / "c1/h1/checkpoints/w1")  # as if it had been another host
        one.cluster.skip_backoff("w1")
        one.cluster.place_work("w1", "h1")
        await one.wait_for_work_status("w1")
        await wait_until_async(lambda: list((one.root / "c1/h1/checkpoints").iterdir()) == [])
        assert not list(one.data_dir.glob("hosts/h1/jobs/*/*.tar")), "it is in the store"


async def test_failed_program_is_restarted_on_the_host(server: Sshd, tmp_path: Path) -> None:
    code = """
import json, os, sys
starts = open("checkpoint/starts", "a+")
starts.write("x")
starts.seek(0)
number = len(starts.read())
assert not os.listdir("out")
open("out/games.txt", "w").write("of start " + str(number))
if number < 3:
    sys.exit("CUDA error: start " + str(number))
outputs = [{"path": "games.txt", "kind": "games", "counts": {"games": number}}]
open("result.json", "w").write(json.dumps({"counts": {"games": number}, "outputs": outputs}))
"""

    async with run_ssh_gateway(server, tmp_path, keys=SshOptions(jobs=1)) as one:
        restart = Restart(attempts=2, delay_ms=300, cap_ms=300)
        job = one.assign_job("w1", build_python_template(code, restart=restart))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].times_restarted)
        await one.crash()
        one.start_gateway()
        await one.register_host()
        await one.cluster.advance_until(lambda: one.cluster.work("w1").status is WorkStatus.COMPLETED)
        row = one.cluster.state.jobs[job.job]
        assert (row.counts, row.times_restarted, len(one.cluster.jobs_of("w1"))) == ({"games": 3}, 2, 1)
        (output,) = row.outputs
        assert one.blobs.path(output.digest).read_bytes() == b"of start 3"
        await wait_until_async(lambda: one.list_remote_job_dirs() == [])


READS_ITS_SPEC = """
import json, os, sys
spec = json.loads(open("spec.json", "rb").read().decode("utf-8"))
assert os.fsencode(sys.argv[1]) == os.environb[b"WHO"] == spec["params"]["who"].encode("utf-8"), sys.argv
open("result.json", "w").write(json.dumps({"counts": {"games": 1}}))
"""


@pytest.fixture
def latin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sshd]:
    """Yield a host that uses Latin-1."""
    for name, value in {**latin_1(tmp_path), "HOST_NAME": "J\udcf6rg"}.items():
        monkeypatch.setenv(name, value)
    made = Sshd("asyncssh", tmp_path / "sshd")
    yield made
    made.kill()


async def test_text_for_a_host_is_utf_8_whatever_its_locale(latin: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(latin, tmp_path) as one:
        template = build_python_template(READS_ITS_SPEC, env={"WHO": "{who}"})
        template = msgspec.structs.replace(template, argv=(*template.argv, "{who}"))
        one.assign_job("w1", template, params={"who": "Jörg Ω"})
        await one.wait_for_work_status("w1")


async def test_what_can_never_work_on_a_host_fails_with_the_reason(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "ringrift_cluster.extensions.ssh_hosts.driver._read_job_description_files", lambda folder: {"a\0b": ""}
    )

    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(GAMES))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert (row.error_class, row.error) == ("user", "embedded null byte")


async def test_the_processes_of_an_ended_job_are_killed_although_the_gateway_cannot_store_its_exit_record(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    results: list[bool] = []

    async def kill_with_unwritable_record(runner: JobRunner) -> None:
        (runner.folder.path / "exit.json").unlink(missing_ok=True)
        (runner.folder.path / "exit.json").mkdir()  # Unlike permissions, a directory also stops root from writing.
        results.append(await runner.resources.driver.kill_leftover_processes(runner.folder.path))
        raise RuntimeError("a bug")

    monkeypatch.setattr(JobRunner, "_run_post_run_steps", kill_with_unwritable_record)
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(GAMES))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        assert (results, one.cluster.state.jobs[job.job].error_class) == ([True], "infrastructure")

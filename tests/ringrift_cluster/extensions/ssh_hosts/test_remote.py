"""The remote side of the SSH driver, and validation of the data that hosts return."""

from __future__ import annotations

import ast
import asyncio
import hashlib
import io
import os
import re
import signal
import subprocess
import sys
import tarfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import pytest

from executors.jobs.checkpoint_archive import BadCheckpoint
from executors.machine.host import HostClock
from executors.process import boot_clock
from executors.process import control as process_control
from executors.storage.limits import PeerBackoff, RateLimiter
from executors.storage.reservations import DiskReservations, NoRoom
from ringrift_cluster.extensions.ssh_hosts.connection import SharedSshResources, read_module_sources_for_host
from ringrift_cluster.extensions.ssh_hosts.files import (
    FileTransfer,
    compute_resume_offset,
    extract_output_globs_from_result,
    validate_output_path,
)
from ringrift_cluster.extensions.ssh_hosts.nvidia_smi import parse_nvidia_smi
from ringrift_cluster.extensions.ssh_hosts.remote import server as remote_server
from ringrift_cluster.extensions.ssh_hosts.remote.files import DigestMismatch, HostClaimedByOtherAgent
from ringrift_cluster.extensions.ssh_hosts.remote.frames import HELLO, encode_frame, read_frame
from ringrift_cluster.extensions.ssh_hosts.remote.jobs import JobRequestHandler
from ringrift_cluster.extensions.ssh_hosts.remote.server import HostServer
from statemachine.types import Gpu

GIB = 1 << 30
SMI = """\
GPU-aa, NVIDIA GeForce RTX 4090, 24564, 1024, 37, 61, 550.54.15
GPU-bb, NVIDIA GH200 480GB, 97871, 0, [N/A], 40, 550.54.15
No devices were found, or other words
"""


def test_nvidia_smi_output_is_parsed_into_gpus_and_readings() -> None:
    scan = parse_nvidia_smi(SMI, 64 * GIB)
    assert [(gpu.uuid, gpu.name, gpu.memory_bytes >> 20) for gpu in scan.gpus] == [
        ("GPU-aa", "NVIDIA GeForce RTX 4090", 24564),
        ("GPU-bb", "NVIDIA GH200 480GB", 97871),
    ]
    assert scan.readings
    assert (scan.readings["GPU-aa"].used_bytes >> 20, scan.readings["GPU-aa"].utilization_percent) == (1024, 37)
    assert (scan.driver, scan.absent) == ("550.54.15", "")
    empty = parse_nvidia_smi("", GIB)
    assert (empty.gpus, empty.readings, "nvidia-smi" in empty.absent) == ((), {}, True)


def test_shared_memory_gpus_lost_gpus_and_broken_drivers_are_distinguished() -> None:
    rest = "40, 50, 580.95"
    shared = parse_nvidia_smi(f"GPU-b, NVIDIA GB10, [N/A], [N/A], {rest}", 128 * GIB)
    assert shared.gpus == (Gpu("GPU-b", "NVIDIA GB10", 128 * GIB),)
    assert parse_nvidia_smi(f"GPU-b, T4, [Insufficient Permissions], [N/A], {rest}", GIB).gpus[0].fault == ""
    assert "GPU is lost" in parse_nvidia_smi(f"GPU-b, T4, [GPU is lost], [GPU is lost], {rest}", GIB).gpus[0].fault
    (gone,) = parse_nvidia_smi("No devices were found", GIB, shared.gpus).gpus
    assert (gone.name, "No devices were found" in gone.fault) == ("NVIDIA GB10", True)
    assert parse_nvidia_smi("No devices were found", GIB).gpus == ()
    for words in ("GPU-1 is lost, x, 1, 1, 1, 1, 550", "NVIDIA-SMI has failed because it could not reach the driver"):
        assert [(gpu.uuid, words in gpu.fault) for gpu in parse_nvidia_smi(words, GIB).gpus] == [("unseen", True)]


@pytest.mark.parametrize("code", [0, 14])
def test_a_warning_of_nvidia_smi_after_its_answer_hides_no_device(
    post: HostServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    program = tmp_path / "nvidia-smi"
    lines = "GPU-a, T4, 16384, 0, 0, 40, 580.95\nWARNING: infoROM is corrupted at gpu 0000:01:00.0"
    program.write_text(f"#!/bin/sh\necho '{lines}'\nexit {code}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert [gpu.uuid for gpu in parse_nvidia_smi(post.query_gpus()["gpus"], GIB).gpus] == ["GPU-a"]


def test_nvidia_smi_of_wsl_is_used_if_the_path_has_none(
    post: HostServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "nvidia-smi"
    program.write_text("#!/bin/sh\necho 'GPU-a, T4, 16384, 0, 0, 40, 580.95'\n")
    program.chmod(0o755)
    monkeypatch.setattr(remote_server, "WSL_NVIDIA_SMI", str(program))
    monkeypatch.setenv("PATH", str(tmp_path / "empty"))
    assert [gpu.uuid for gpu in parse_nvidia_smi(post.query_gpus()["gpus"], GIB).gpus] == ["GPU-a"]


@pytest.mark.parametrize("path", ["/etc/passwd", "../up", "out/../../x", "spec.json", "", "lib/x", "out/a\0b", "out"])
def test_output_path_outside_the_job_folder_is_rejected(path: str) -> None:
    with pytest.raises(OSError, match=re.escape(repr(path))):
        validate_output_path(path)


@pytest.mark.parametrize("path", ["out/games.npz", "out/a/b", "tree/x", "home/.cache/y"])
def test_file_of_an_attempt_is_accepted(path: str) -> None:
    assert validate_output_path(path) == path


def test_outputs_that_a_result_names_are_patterns_that_fit_them_alone() -> None:
    outputs = [{"path": path, "kind": "games"} for path in ("a[1].bin", "deep/b*", "../c")]
    result = msgspec.json.encode({"counts": {}, "outputs": outputs})
    assert extract_output_globs_from_result(result) == ["out/a[[]1].bin", "out/deep/b[*]"]
    assert extract_output_globs_from_result(b"no json") == []


def test_interrupted_transfer_resumes_before_the_in_flight_chunks() -> None:
    piece = 256 * 1024
    assert [compute_resume_offset(size) for size in (0, piece, 8 * piece, 9 * piece + 5, 20 * piece)] == [
        0,
        0,
        0,
        piece,
        12 * piece,
    ]


@pytest.mark.system
def test_what_is_sent_to_hosts_is_python_3_8_and_needs_the_standard_library_alone() -> None:
    sources = read_module_sources_for_host()
    for name, text in sources.items():
        if "/torch_plugin/" in name:
            continue  # The plugin runs in a job's PyTorch, not in the host's Python.
        tree = ast.parse(text, name, feature_version=(3, 8))
        # The shim runs as a script, and imports the modules beside it by their own names.
        siblings = {Path(other).stem for other in sources if Path(other).parent == Path(name).parent}
        for node in ast.walk(tree):
            names = [a.name for a in node.names] if isinstance(node, ast.Import) else []
            names += [node.module or ""] if isinstance(node, ast.ImportFrom) else []
            roots = {found.split(".")[0] for found in names}
            # psutil replaces /proc only on non-Linux systems, and agentless hosts always run Linux.
            assert roots <= sys.stdlib_module_names | {"executors", "ringrift_cluster", "psutil"} | siblings, name


@pytest.fixture
def post(tmp_path: Path) -> HostServer:
    return HostServer(str(tmp_path / "root"), io.BytesIO())


def test_frames_that_are_too_large_or_cut_off_end_the_conversation() -> None:
    assert read_frame(io.BytesIO(encode_frame({"id": 1}, b"body"))) == ({"id": 1}, b"body")
    for bad in (b"", b"\0\0", b"\xff" * 8, encode_frame({"id": 1}, b"body")[:-1], encode_frame({"id": 1})[:-1]):
        assert read_frame(io.BytesIO(bad)) is None


def test_data_that_does_not_match_its_digest_is_discarded(post: HostServer, tmp_path: Path) -> None:
    post.inputs.write_upload_chunk("a" * 64, 0, b"something else")
    with pytest.raises(DigestMismatch):
        post.inputs.verify_and_finalize_upload("a" * 64, 14)
    assert post.inputs.get_upload_status("a" * 64) == {"whole": False, "partial": 0}
    for bad in ("../x", "A" * 64, ""):
        with pytest.raises(ValueError, match=re.escape(repr(bad))):
            post.inputs.get_upload_status(bad)


def test_names_of_attempts_stay_below_the_root(post: HostServer) -> None:
    for bad in ("..", "a/b", ""):
        with pytest.raises(ValueError, match=re.escape(repr(bad))):
            post.jobs.kill_and_delete_job(bad)


def test_an_older_agent_cannot_claim_the_host_back(post: HostServer) -> None:
    post.claim_host(5, [])
    post.claim_host(5, None)
    with pytest.raises(HostClaimedByOtherAgent, match=r"\b5\b"):
        post.claim_host(4, [])


def order(argv: list[str], folder: Path) -> dict[str, object]:
    env = {"RINGRIFT_JOB_DIR": str(folder), "PATH": os.environ["PATH"]}
    return {"argv": argv, "env": env, "cwd": "/", "nice": 0, "grace_s": 1, "margin_s": 1, "max_log_bytes": 999}


def test_repeated_start_request_is_idempotent(post: HostServer, tmp_path: Path) -> None:
    post.claim_host(1, [])
    post.jobs.populate_job_dir("w-1", [], "", "w", "", {"spec.json": "{}"}, {})
    folder = tmp_path / "root/jobs/w-1"
    asked = order([sys.executable, "-c", "import time; time.sleep(60)"], folder)
    made = [post.jobs.start_shim("w-1", asked, boot_clock.seconds_since_boot() + 60) for _ in range(2)]
    assert made[0] == made[1]
    assert post.jobs.find_running_shim("w-1", 0, 0) == {**made[0], "ended": False}
    post.jobs.kill_and_delete_job("w-1")
    assert not folder.exists()
    assert post.jobs.find_running_shim("w-1", **made[0]) == {"pid": 0, "ticks": 0, "ended": False}


def test_a_program_on_a_host_gets_secrets_that_no_file_has(post: HostServer, tmp_path: Path) -> None:
    post.claim_host(1, [])
    post.jobs.populate_job_dir("w-1", [], "", "w", "", {}, {})
    folder = tmp_path / "root/jobs/w-1"
    asked = order([sys.executable, "-c", "import os; print(len(os.environ['KEY']))"], folder)
    post.jobs.start_shim("w-1", asked, boot_clock.seconds_since_boot() + 60, {"KEY": "s3cret"})
    deadline = time.monotonic() + 60
    while not (folder / "exit.json").exists():
        assert time.monotonic() < deadline
        time.sleep(0.01)  # Only a file signals that the program has exited.
    assert (folder / "stdout.log").read_text() == "6\n"
    assert not [path for path in folder.rglob("*") if path.is_file() and b"s3cret" in path.read_bytes()]


def test_a_packed_checkpoint_that_leads_out_of_its_directory_is_refused(post: HostServer, tmp_path: Path) -> None:
    packed = tmp_path / "root/files" / ("a" * 64)
    for name, kind in (("../up", tarfile.REGTYPE), ("/abs", tarfile.REGTYPE), ("link", tarfile.SYMTYPE)):
        with tarfile.open(packed, "w") as tar:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, "/etc/passwd"
            tar.addfile(member)
        with pytest.raises(BadCheckpoint, match=re.escape(name)):
            post.jobs.populate_job_dir("w-1", [], "", "w", "a" * 64, {}, {})


def test_a_job_gets_copies_of_its_inputs(post: HostServer, tmp_path: Path) -> None:
    files, digests = tmp_path / "root/files", {"games": "a" * 64, "model": "b" * 64}
    (files / digests["games"]).write_bytes(b"SQLite format 3\0 and more")
    (files / digests["model"]).write_bytes(b"a net")
    post.jobs.populate_job_dir("w-1", [], "", "w", "", {}, digests)
    inputs = tmp_path / "root/jobs/w-1/inputs"
    assert (inputs / "games").read_bytes() == b"SQLite format 3\0 and more"
    linked = {name: (inputs / name).samefile(files / digest) for name, digest in digests.items()}
    assert linked == {"games": False, "model": False}


def test_a_changed_input_is_uploaded_again(post: HostServer, tmp_path: Path) -> None:
    digest = hashlib.sha256(b"a net").hexdigest()
    path = tmp_path / "root/files" / digest
    path.write_bytes(b"a net")
    assert post.inputs.get_upload_status(digest)["whole"]
    path.write_bytes(b"b net")
    assert not post.inputs.get_upload_status(digest)["whole"]
    assert not path.exists()


def test_unused_inputs_are_evicted_least_recently_used_first(post: HostServer, tmp_path: Path) -> None:
    files = tmp_path / "root/files"
    digests = [letter * 64 for letter in "abc"]
    for number, digest in enumerate(digests):
        (files / digest).write_bytes(b"x" * 10)
        os.utime(files / digest, (number, number))
    post.jobs.populate_job_dir("w-1", [], "", "w", "", {}, {"model": digests[0]})
    assert post.delete_old_files(20, 1e9) == {"files_bytes": 20}
    assert sorted(path.name[0] for path in files.iterdir()) == ["a", "c"]


def test_the_server_program_ends_after_a_time_without_requests(tmp_path: Path) -> None:
    code = (
        "import sys; from ringrift_cluster.extensions.ssh_hosts.remote import server; server.IDLE_TIMEOUT_S = 1; "
        f"server.main({str(tmp_path)!r}, sys.stdin.buffer, sys.stdout.buffer)"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout
        assert process.stdout.readline() == HELLO
        assert process.wait(20) == -signal.SIGALRM


def test_recreated_file_is_fetched_from_the_start(post: HostServer, tmp_path: Path) -> None:
    folder = tmp_path / "root/jobs/w-1"
    folder.mkdir()
    (folder / "stdout.log").write_text("short")
    asked = {"pid": 0, "ticks": 0, "lease": 0, "signal": "", "files": {"stdout.log": 100, "stderr.log": 0}}
    answer, body = post.jobs.renew_leases_and_read_job_output({"w-1": asked})
    assert (answer["jobs"]["w-1"]["files"]["stdout.log"], body) == ((0, 5, 5), b"short")


def test_error_is_returned_as_a_response_without_ending_the_server(tmp_path: Path) -> None:
    out = io.BytesIO()
    post = HostServer(str(tmp_path), out)
    for op in ("nonsense", "get", "hash"):
        post._handle_request({"id": 7, "op": op, "name": "w", "path": "no", "offset": 0, "most": 1}, b"")
    out.seek(0)
    for _ in range(3):
        answer = read_frame(out)
        assert answer
        assert (answer[0]["id"], answer[0]["error"]) == (7, "OSError")


def test_poll_and_start_respond_while_all_slow_threads_are_busy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(signal, "alarm", lambda seconds: None)
    busy = threading.Event()
    monkeypatch.setattr(JobRequestHandler, "populate_job_dir", lambda self: {"free": busy.wait(30)})
    (requests, asking), (answers, answering) = os.pipe(), os.pipe()
    ask, hear = os.fdopen(asking, "wb"), os.fdopen(answers, "rb")
    with ask, hear, os.fdopen(requests, "rb") as come, os.fdopen(answering, "wb") as go:
        serving = threading.Thread(target=HostServer(str(tmp_path), go).serve, args=(come,))
        serving.start()
        for number in range(40):
            ask.write(encode_frame({"id": number, "op": "populate"}))
        ask.write(encode_frame({"id": 41, "op": "poll", "jobs": {}}))
        ask.write(encode_frame({"id": 42, "op": "find", "name": "w-1", "pid": 0, "ticks": 0}))
        ask.flush()
        first = [read_frame(hear) for _ in range(2)]
        busy.set()
        ask.close()
        serving.join(30)
    assert sorted(answer[0]["id"] for answer in first if answer) == [41, 42]


def test_two_connections_do_not_make_one_folder_at_the_same_time(post: HostServer, tmp_path: Path) -> None:
    made = tmp_path / "root/jobs/w-1/spec.json"
    with ThreadPoolExecutor(1) as other:
        with post.root.hold_file_lock("w-1"):
            furnished = other.submit(post.jobs.populate_job_dir, "w-1", [], "", "w", "", {"spec.json": "{}"}, {})
            with pytest.raises(TimeoutError):
                furnished.result(0.1)
            assert not made.exists()
        furnished.result(30)
    assert made.exists()
    assert list((tmp_path / "root").glob("*.lock")) == []


def test_late_retry_does_not_prepare_an_attempt_that_has_started(post: HostServer, tmp_path: Path) -> None:
    folder = tmp_path / "root/jobs/w-1"
    folder.mkdir()
    (folder / "order.json").write_text("{}")
    with pytest.raises(ValueError, match="w-1"):
        post.jobs.populate_job_dir("w-1", [], "", "w", "", {}, {})
    assert (folder / "order.json").exists()


def test_io_error_in_one_attempt_does_not_affect_the_others(post: HostServer, tmp_path: Path) -> None:
    me = {
        "pid": os.getpid(),
        "ticks": process_control.read_process_start_ticks(os.getpid()),
        "lease": 7.0,
        "signal": "",
    }
    jobs = tmp_path / "root/jobs"
    (jobs / "w-1/progress.jsonl").mkdir(parents=True)
    (jobs / "w-1/lease/full").mkdir(parents=True)
    (jobs / "w-2").mkdir()
    os.mkfifo(jobs / "w-2/progress.jsonl")
    (jobs / "w-3").mkdir()
    (jobs / "w-3/progress.jsonl").write_text("{}")
    asked = {name: {**me, "files": {"progress.jsonl": 0}} for name in ("w-1", "w-2", "w-3")}
    answer, body = post.jobs.renew_leases_and_read_job_output(asked)
    files = [answer["jobs"][name]["files"]["progress.jsonl"] for name in asked]
    assert (files, body) == ([(0, 0, 0), (0, 0, 0), (0, 2, 2)], b"{}")
    assert (jobs / "w-3/lease").read_text() == "7.000\n"


def build_limits(disk: ThreadPoolExecutor, reservations: DiskReservations | None = None) -> SharedSshResources:
    one = asyncio.Semaphore(1)
    return SharedSshResources(
        HostClock(), disk, one, one, PeerBackoff(), RateLimiter(0), lambda: 1, reservations=reservations
    )


async def test_log_is_requested_again_after_the_local_disk_was_full(tmp_path: Path) -> None:
    async def nobody(op: str, body: bytes = b"", **fields: Any) -> Any:
        raise AssertionError(op)

    with ThreadPoolExecutor(1) as disk:
        files = FileTransfer(nobody, build_limits(disk), "h1")
        header = {"size": 3, "has_more": True, "excerpt_bytes": 0, "is_truncated": False, "start": 0, "segments": [0]}
        status = {"files": {"shim.log": (0, 2, 2)}, "logs": {"stdout": header}}
        (tmp_path / "stdout.0.log").symlink_to(tmp_path / "nowhere/at/all")
        assert await files.update_mirror(tmp_path, b"deabc", status) is False
        mirror = await files.describe_mirror(tmp_path)
        assert (mirror["files"]["shim.log"], mirror["logs"]["stdout"]["end"]) == (2, 0)
        (tmp_path / "stdout.0.log").unlink()
        assert await files.update_mirror(tmp_path, b"abc", {**status, "files": {}}) is True
        assert (tmp_path / "stdout.log").read_bytes() == b"abc"


async def test_an_output_cannot_take_the_protected_space_of_the_gateway(tmp_path: Path) -> None:
    async def host(op: str, body: bytes = b"", **fields: Any) -> Any:
        return {"sha256": "", "body": b"data"[fields.get("offset", 0) :]}

    reservations = DiskReservations(tmp_path, protected_bytes=2**62)
    with ThreadPoolExecutor(1) as disk, pytest.raises(NoRoom):
        files = FileTransfer(host, build_limits(disk, reservations), "h1")
        await files.download_output(tmp_path, "out/games.npz", 4)
    assert not any((tmp_path / "out").iterdir())


@pytest.mark.parametrize("here", ["nothing", "half", "a hole"])
async def test_an_output_comes_in_order_and_goes_on_where_it_stopped(here: str, tmp_path: Path) -> None:
    data = os.urandom(5_000_000)
    left = {"nothing": b"", "half": data[:2_000_000], "a hole": bytes(2_000_000)}[here]
    (tmp_path / "out").mkdir()
    (tmp_path / "out/games.npz.fetched").write_bytes(left)
    asked: list[int] = []

    async def host(op: str, body: bytes = b"", **fields: Any) -> Any:
        if op == "hash":
            return {"sha256": hashlib.sha256(data).hexdigest()}
        asked.append(fields["offset"])
        for _ in range(fields["offset"] // 7 % 5):  # Make responses arrive out of order.
            await asyncio.sleep(0)
        return {"body": data[fields["offset"] :][: fields["most"]]}

    with ThreadPoolExecutor(1) as disk:
        files = FileTransfer(host, build_limits(disk), "h1")
        await files.download_output(tmp_path, "out/games.npz", len(data))
    assert (tmp_path / "out/games.npz").read_bytes() == data
    assert asked[0] == len(left)
    assert (0 in asked) == (here != "half")
    assert [path.name for path in (tmp_path / "out").iterdir()] == ["games.npz"]

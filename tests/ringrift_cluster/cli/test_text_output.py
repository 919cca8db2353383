"""Tests of how job output and user text are written to terminals, pipes and other programs."""

from __future__ import annotations

import json
import os
import pty
import re
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner
from rich.cells import cell_len

from executors.jobs.job_dir import id_to_file_name
from executors.jobs.logs import JobLogReader
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core import context, slow_requests
from ringrift_cluster.cli.render.format import escape_to_one_line, format_byte_size, format_duration, shorten_digest
from ringrift_cluster.cli.render.table import wrap_text
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import FailJob
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.replica import NoLeader
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.messages import mentions

pytestmark = pytest.mark.system

#: A log that spans several response chunks, with characters of one to four bytes and an invalid UTF-8 byte.
LOG = "".join(f"{n:05} " + "\u7881" * (n % 17) + "\u00e9\U0001f3b2\n" for n in range(9000)).encode() + b"\xff end\n"


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node with one failed job that has a log."""
    home = tmp_path_factory.mktemp("node")
    voter = FakeVoter("a", home)
    folder = home / "jobs" / f"{id_to_file_name('w1.1')}-1"
    folder.mkdir(parents=True)
    (folder / "stdout.log").write_bytes(LOG)
    (folder / "stderr.log").write_bytes(b"\x1b]0;owned\x07red\r\n\t\xe7\xa2\x81 \xe2\x80\xaetxt\n")
    (folder / "shim.log").write_bytes(b"")
    (folder / "exit.json").write_text("{}")
    error = "the program exited with code 1: no board\nTraceback:\n  File \u7881\x1b[2J\nKeyError: 'board'"
    voter.commit_commands(
        AddWork("w1", "export", max_attempts=1), ClaimWork("c-1", "gpu-1"), FailJob("w1.1", 1, "user", error, 1)
    )
    voter.commit_commands(AddWork("w2", "export", params={"note": "a\nb"}))
    voter.commit_commands(RegisterArtifact("a" * 64, 12, "other", "", "a"))
    services = build_services(voter, {"a": "http://127.0.0.1:1"})
    services.files.logs = JobLogReader(home)
    with serve_app(create_app(services)) as found:
        yield found


def ringrift(url: str, *words: str, encoding: str | None = None) -> subprocess.CompletedProcess[bytes]:
    """Run a command. With an `encoding`, it runs in a process of its own whose streams have that encoding."""
    if encoding is None:
        result = CliRunner().invoke(app, words, env={"RINGRIFT_API": url}, catch_exceptions=False)
        return subprocess.CompletedProcess(words, result.exit_code, result.stdout_bytes, result.stderr_bytes)
    env = {**os.environ, "RINGRIFT_API": url, "PYTHONIOENCODING": encoding, "PYTHONUTF8": "0"}
    command = [sys.executable, "-m", "ringrift_cluster", *words]
    return subprocess.run(command, env=env, capture_output=True, timeout=60, cwd=Path(__file__).parents[3])


@pytest.fixture(autouse=True)
def no_waiting_notice(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a slow response on a busy machine from adding a line to stderr."""
    monkeypatch.setattr(slow_requests, "WAIT_NOTICE_DELAY_S", float("inf"))


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1", "ascii"])
def test_a_followed_log_is_the_bytes_of_the_program_on_every_terminal(url: str, encoding: str) -> None:
    assert ringrift(url, "logs", "w1.1", "-f", encoding=encoding).stdout == LOG


def on_terminal(url: str, *words: str, columns: int = 80) -> list[str]:
    """Return the lines that a command prints on a terminal of this width."""
    ours, its = pty.openpty()
    termios.tcsetwinsize(its, (24, columns))
    env = {name: value for name, value in os.environ.items() if name != "COLUMNS"} | {"NO_COLOR": "1"}
    command = [sys.executable, "-m", "ringrift_cluster", *words]
    home = Path(__file__).parents[3]
    with subprocess.Popen(command, env={**env, "RINGRIFT_API": url}, stdout=its, cwd=home):
        os.close(its)
        found = b""
        # Reading fails once no process has the other end open.
        with suppress(OSError):
            while part := os.read(ours, 65_536):
                found += part
    os.close(ours)
    return found.decode().replace("\r\n", "\n").splitlines()


def test_job_log_cannot_inject_terminal_control_sequences(url: str) -> None:
    shown = on_terminal(url, "logs", "w1.1", "--stream", "stderr")
    assert shown == ["red", "\t\u7881 " + r"\u202etxt"]


def test_a_table_is_as_wide_as_its_terminal(url: str) -> None:
    narrow, wide = (on_terminal(url, "jobs", "--ended", columns=columns) for columns in (60, 250))
    assert max(map(cell_len, narrow)) <= 60
    assert len(wide) == 3
    assert (len(narrow), wide[1].split()[-2:]) == (3, ["no", "board"])


def test_an_event_takes_one_line_of_a_terminal(url: str) -> None:
    shown = on_terminal(url, "events", "--since", "0", columns=60)
    assert len(shown) == len(ringrift(url, "events").stdout.splitlines())
    assert max(map(cell_len, shown)) <= 60


@pytest.mark.parametrize("words", [("events", "-o", "wide"), ("why", "w2"), ("status",)], ids=" ".join)
def test_long_lines_break_between_words_on_a_terminal_and_nowhere_in_a_pipe(url: str, words: tuple[str, ...]) -> None:
    shown, whole = on_terminal(url, *words, columns=60), ringrift(url, *words).stdout.decode()
    assert all(len(line) <= 60 or len(line.split()) == 1 for line in shown)
    but = {"now", "s", "ago", "a" * 64, *re.findall("[0-9.]+", whole)}
    assert set(" ".join(shown).split()) >= set(whole.split()) - but


def test_an_event_has_the_first_digits_of_a_file_on_a_terminal_and_all_in_a_pipe(url: str) -> None:
    words = "events", "--kinds", "ArtifactRegistered"
    assert re.search(r"\ba{12}\b", " ".join(on_terminal(url, *words)))
    assert re.search(r"ArtifactRegistered a{64}\b", ringrift(url, *words).stdout.decode())


def test_a_command_in_a_sentence_is_not_broken_so_that_it_can_be_copied() -> None:
    assert wrap_text("  see `ringrift-node work list` for more of it", 30, "    ") == (
        "  see\n    `ringrift-node work list`\n    for more of it"
    )


def test_json_log_does_not_split_multibyte_characters(url: str) -> None:
    shown = ringrift(url, "logs", "w1.1", "-f", "--json", encoding="latin-1")
    text = "".join(json.loads(line)["text"] for line in shown.stdout.splitlines())
    assert text == LOG.decode(errors="replace")


def test_the_log_of_an_item_is_that_of_its_last_job(url: str) -> None:
    assert ringrift(url, "logs", "w1", "--tail", "1").stdout.endswith(b" end\n")
    without_job = ringrift(url, "logs", "w2")
    assert (without_job.returncode, without_job.stdout) == (5, b"")
    assert b"w2" in without_job.stderr


def test_a_program_that_printed_nothing_is_told_from_a_log_that_is_lost(url: str) -> None:
    done = ringrift(url, "logs", "w1", "--stream", "shim")
    assert (done.returncode, done.stdout) == (0, b"")
    assert mentions(done.stderr.decode(), "w1.1 shim --stream stderr")


@pytest.mark.parametrize(
    "words", [("work", "show", "w1"), ("work", "list"), ("events",), ("jobs", "--ended"), ("status",)]
)
def test_commands_tolerate_characters_the_terminal_cannot_encode(url: str, words: tuple[str, ...]) -> None:
    for more in ((), ("--json",)):
        done = CliRunner(charset="ascii").invoke(app, [*words, *more], env={"RINGRIFT_API": url})
        assert (done.exit_code, done.stderr_bytes) == (0, b"")
        assert b"\x1b" not in done.stdout_bytes


def test_name_with_invalid_encoding_is_rejected(url: str) -> None:
    done = ringrift(url, "work", "show", os.fsdecode(b"\xff"))
    assert (done.returncode, done.stderr.count(b"\n")) == (2, 1)
    assert b"UTF-8" in done.stderr


@pytest.mark.parametrize(
    ("kinds", "words"),
    [
        ("PeerDead", "PeerDead PeerDied"),
        ("workfailed,WorkFaild", "WorkFaild WorkFailed"),
        ("TRAINING_COMPLETE", "TRAINING_COMPLETED"),
        ("nonsense", "nonsense PeerJoined"),
    ],
)
def test_a_kind_of_event_that_does_not_exist_is_refused_with_the_right_one(url: str, kinds: str, words: str) -> None:
    done = ringrift(url, "events", "--follow", "--kinds", kinds)
    assert (done.returncode, done.stdout) == (1, b"")
    assert mentions(done.stderr.decode(), words)


def test_events_that_do_not_exist_yet_are_told_from_names_that_do_not(url: str) -> None:
    done = ringrift(url, "events", "--kinds", "HOST_OFFLINE")
    assert (done.returncode, done.stdout) == (0, b"")
    assert done.stderr


def test_an_error_is_one_line_in_lists_and_whole_where_one_item_is_shown(url: str) -> None:
    for words in (("work", "list"), ("jobs", "--ended"), ("why", "w1")):
        output = ringrift(url, *words).stdout.decode()
        assert "exited with code 1: no board" in output
        assert "Traceback" not in output
    for words in (("work", "show", "w1"), ("jobs", "show", "w1.1")):
        output = ringrift(url, *words).stdout.decode()
        assert mentions(output.partition("\n")[0], "failed")
        assert output.count("Traceback") == 1
        assert output.endswith("\\x1b[2J\nKeyError: 'board'\n")


def test_a_parameter_with_a_line_break_makes_no_new_line(url: str) -> None:
    assert any(
        line.endswith(r" note=a\nb") for line in ringrift(url, "work", "show", "w2").stdout.decode().splitlines()
    )


def test_cursor_control_characters_are_escaped() -> None:
    assert escape_to_one_line("a\tb\r\nc\x1b[0m\u2028 \u7881\u00a0") == r"a\tb\r\nc\x1b[0m\u2028" + " \u7881\u00a0"


def test_a_command_that_waits_says_what_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    voter, notices = FakeVoter("a", tmp_path), []
    voter.proposal_error = NoLeader("an election is running")

    def notice(text: str) -> None:
        notices.append(text)
        voter.proposal_error = None  # the command waits until it has reported why

    monkeypatch.setattr(slow_requests, "print_notice", notice)
    monkeypatch.setattr(slow_requests, "WAIT_NOTICE_DELAY_S", 0.0)
    monkeypatch.setattr(slow_requests, "POLL_INTERVAL_S", 0.01)
    with serve_app(create_app(build_services(voter, {}))) as lonely:
        assert ringrift(lonely, "work", "add", "x").returncode == 0
        (text,) = notices
        # The notice quotes the latest error, which comes from the leader lookup until the write has been refused.
        assert "an election is running" in text or "127.0.0.1" in text

        monkeypatch.undo()
        monkeypatch.setattr(context, "RETRY_S", 0.0)
        voter.proposal_error = NoLeader("an election is running")
        refused = ringrift(lonely, "work", "add", "x")
    assert refused.returncode == 3
    assert b"an election is running" in refused.stderr


def test_spans_and_sizes_are_said_as_people_say_them() -> None:
    assert [format_duration(ms) for ms in (0, 45_000, 600_000, 12_600_000, 300_000_000, -1)] == [
        "0 s",
        "45 s",
        "10 min",
        "3.5 h",
        "3.5 d",
        "-",
    ]
    assert [format_byte_size(n) for n in (0, 1023, 2048, 3 * 2**30, 5 * 2**40)] == [
        "0 B",
        "1023 B",
        "2.0 KiB",
        "3.0 GiB",
        "5.0 TiB",
    ]
    assert shorten_digest("ab" * 32 + "@policy-only") == "abababababab@policy-only"

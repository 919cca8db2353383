"""Tests of table layout at any terminal width, including every command's tables with realistically long names."""

from __future__ import annotations

import json
import string
import sys
from collections.abc import Iterator

import pytest
from click.testing import CliRunner, Result
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from rich.cells import cell_len

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.id_prefixes import expand_shortened_id
from ringrift_cluster.cli.render.format import escape_to_one_line
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.cli.render.shorten import ELLIPSIS
from ringrift_cluster.cli.render.styles import Style, join_styled, style_state, style_text
from ringrift_cluster.cli.render.table import Fields, Printable, Table
from statemachine.commands.matches import RecordMatch
from statemachine.commands.searches import BeginGeneration
from statemachine.types import MatchResult, Tally
from tests.ringrift_cluster.cli.test_commands import CALLS
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.populated_state import NODES, build_gpus, build_populated_state

#: Substitutions for the arguments of CALLS in this cluster.
HERE = {"gpu-1": NODES[0], "GPU-0": build_gpus(NODES[0])[0].uuid, "connect4_2p": "hex8_2p"}
#: tables that CALLS leaves out
MORE = (
    ("elo", "--history"),
    ("artifacts", "list"),
    ("artifacts", "manifest"),
    ("fleet", "list"),
    ("cluster", "feature-level"),
    ("nodes", "show", NODES[0]),
    ("work", "list", "--status", "failed"),
    ("configs", "schedule", "--nodes-for", "training"),
    *(("state", "dump", "--table", name) for name in ("work", "jobs", "peers", "models", "settings")),
)
HOSTS = "hosts:\n" + "".join(f"  {name}: {{ssh_host: 10.0.0.1, gpu: 8x RTX 4090}}\n" for name in (*NODES, "new"))
PREPARED = (
    ("work", "add", "other", "--id", "w1"),
    ("settings", "set", "template/tournament", '{"argv": ["play"]}'),
    ("settings", "set", "template/probe", '{"argv": ["probe"]}'),
    ("settings", "set", "host/h1", '{"gateway": "a", "address": "10.0.0.9", "user": "u"}'),
    ("tournament", "ssh", "start", "r0", "--board", "hex8", "--tiers", "D1,D2", "--hosts", "h1"),
    ("search", "start", "--space", "learning_rate=1e-3..1,log,start=0.1", "--id", "s0"),
    ("tournament", "start", "hex8_2p", "champion", "random", "--id", "cup"),
    ("tests", "start", "hex8_2p", "champion", "random", "--id", "ab"),
    ("cluster", "tokens", "add", "t1"),
)


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    home = tmp_path_factory.mktemp("node")
    voter = FakeVoter("a", home)
    voter.adopt(build_populated_state())
    (home / "hosts.yaml").write_text(HOSTS)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as found:
        for words in (*PREPARED, ("fleet", "import", str(home / "hosts.yaml"))):
            done = CliRunner().invoke(app, [*words], env={"RINGRIFT_API": found})
            assert done.exit_code == 0, done.output
        tally = (Tally(seats_a=1, seats_b=1, wins_a=3, wins_b=0, draws=0),)
        voter.commit_commands(
            BeginGeneration("s0", 1, (("0.1",), ("0.2",)), ""),
            RecordMatch("m1", "hex8_2p", MatchResult(a="heuristic", b="random", tally=tally)),
        )
        yield found


def check(table: Table, lines: list[str], width: int) -> None:
    """Assert that the heading and each row take one line that fits the terminal."""
    assert len(lines) == 1 + len(list(table.rows))
    assert all(cell_len(line) <= width and "\n" not in line for line in lines), "\n".join(lines)


LETTERS = string.ascii_letters + string.digits
ids = st.builds(str.__add__, st.sampled_from(LETTERS), st.text(f"{LETTERS}._:@/+-", max_size=60))
digests = st.builds(
    str.__add__, st.binary(min_size=32, max_size=32).map(bytes.hex), st.sampled_from(["", "@policy-only"])
)
texts = st.text(max_size=90)
names = st.lists(st.sampled_from(["node", "model", "a", "status", "won-drawn-lost", "note"]), min_size=1, unique=True)
tables = names.flatmap(
    lambda found: st.lists(
        st.tuples(
            *(digests if name in ("model", "a") else st.one_of(ids, texts, st.integers(0, 9999)) for name in found)
        ),
        max_size=4,
    ).map(lambda rows: Table(found, rows))
)


@pytest.mark.system
@settings(max_examples=50, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(tables, st.integers(120, 250))
def test_any_row_fits_any_terminal(table: Table, width: int) -> None:
    check(table, list(table.render_lines(width)), width)


@pytest.mark.system
@settings(max_examples=50, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(tables)
def test_in_a_pipe_every_row_is_one_whole_line(table: Table) -> None:
    first, *lines = table.render_lines()
    if not table.rows:
        assert first
        assert not lines
        return
    assert first.split() == [name.upper() for name in table.names]
    assert len(lines) == len(table.rows)
    for row, line in zip(table.rows, lines, strict=True):
        assert all(escape_to_one_line(str(cell)).rstrip() in line for cell in row)


@pytest.mark.system
def test_the_first_digits_of_a_model_name_it_as_an_input(url: str) -> None:
    def ringrift(*words: str) -> Result:
        return CliRunner().invoke(app, words, env={"RINGRIFT_API": url})

    model = json.loads(ringrift("models", "--json").stdout)["models"][0]["digest"]
    assert ringrift("work", "add", "x", "--id", "from-model", "-i", f"model={model[:12]}").exit_code == 0
    assert model in ringrift("work", "show", "from-model", "--json").stdout
    refused = ringrift("work", "add", "x", "-i", "model=0000000000")
    assert (refused.exit_code, "0000000000" in refused.output) == (5, True)


def test_wide_columns_appear_on_request_and_only_a_terminal_shortens_cells() -> None:
    table = Table(["model", "+priority", "games", "note"], [("ab" * 32, 50, 1_234_567, "a long note " * 9 + "end")])
    heading, row = table.render_lines(50)
    assert heading.split() == ["MODEL", "GAMES", "NOTE"]
    assert (row.split()[:2], row[-1], len(row) <= 50) == (["ab" * 6, "1234567"], ELLIPSIS, True)
    for (_, row), words in ((table.render_lines(), 30), (table.render_lines(50, wide=True), 31)):
        assert (row.split()[0], row.split()[-1], len(row.split())) == ("ab" * 32, "end", words)


@settings(max_examples=50, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(st.text("ab", min_size=1, max_size=4), min_size=1, max_size=6), st.integers(0, 20))
def test_a_shortened_id_stands_for_its_own_row_only(parts: list[str], position: int) -> None:
    names = [f"{'x' * position}{part}{'x' * (20 - position)}" for part in parts]
    _, *lines = Table(["job"], [[name] for name in names]).render_lines(14)
    assert [expand_shortened_id(line, lambda: [names]) for line in lines] == names


def test_a_shortened_path_keeps_its_file_name() -> None:
    _, row = Table(["file"], [["/home/alice/clusters/production/certs/gpu-1.crt"]]).render_lines(24)
    assert (len(row), row.endswith("/gpu-1.crt")) == (24, True)


def test_commands_accept_shortened_ids_and_refuse_ambiguous_ones(url: str) -> None:
    def ringrift(*words: str) -> Result:
        return CliRunner().invoke(app, words, env={"RINGRIFT_API": url})

    for name in ("nightly-a-report", "nightly-b-report"):
        assert ringrift("work", "add", "x", "--id", name).exit_code == 0
    assert ringrift("work", "cancel", f"night{ELLIPSIS}report").exit_code == 2
    assert ringrift("work", "cancel", f"night{ELLIPSIS}a-report").exit_code == 0
    for name, status in (("nightly-a-report", "cancelled"), ("nightly-b...", "pending")):
        assert json.loads(ringrift("work", "show", name, "--json").stdout)["work"]["status"] == status
    node, uuid = NODES[0], HERE["GPU-0"]
    short_node = f"{node[:8]}{ELLIPSIS}{node[10:]}"
    assert json.loads(ringrift("nodes", "show", short_node, "--json").stdout)["peer"]["peer"] == node
    assert uuid in ringrift("nodes", "gpus", "drain", node, f"{uuid[:6]}{ELLIPSIS}{uuid[-8:]}").stdout


def test_nodes_show_has_every_value_of_the_wide_list(url: str) -> None:
    listed, shown = (
        CliRunner().invoke(app, ["nodes", *words], env={"RINGRIFT_API": url}).stdout
        for words in (["list", "-o", "wide"], ["show", NODES[0]])
    )
    (row,) = (line for line in listed.splitlines() if line.startswith(f"{NODES[0]} "))
    assert all(cell.strip() in shown for cell in row.split("  ") if cell)


@pytest.mark.parametrize(
    ("variables", "is_terminal", "has_color"),
    [
        ({}, True, True),
        ({}, False, False),
        ({"TERM": "dumb"}, True, False),
        ({"NO_COLOR": "1"}, True, False),
        ({"NO_COLOR": ""}, True, True),
        ({"FORCE_COLOR": "1"}, False, True),
        ({"FORCE_COLOR": "1", "NO_COLOR": "1"}, True, False),
    ],
)
def test_states_have_colours_but_text_from_the_cluster_cannot_add_any(
    variables: dict[str, str],
    is_terminal: bool,
    has_color: bool,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    for name, value in ({"TERM": "xterm", "NO_COLOR": "", "FORCE_COLOR": ""} | variables).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    text = "\x1b[35m"
    parts: list[Printable] = [
        Table(["status", text], [("failed", text), (f"running{text}", style_text(text, Style.BOLD))]),
        Fields({"State": "failed", text: text}),
        join_styled(text, style_state("failed"), text),
    ]
    emit(parts, False, iter)
    output = capsys.readouterr().out
    assert text not in output
    assert output.count("\x1b[31mfailed\x1b[0m") == (3 if has_color else 0)
    assert ("\x1b" in output) == has_color


def test_wide_characters_take_two_columns():
    table = Table(["node", "note"], [("\u7881\u7881", "x"), ("abcd", "y")])
    assert list(table.render_lines()) == ["NODE  NOTE", "\u7881\u7881  x", "abcd  y"]


def test_a_table_shows_fields_formats_and_what_is_made_of_a_row():
    rows = [Table(["x"], []), Table(["x", "y"], [])]
    table = Table.from_objects(rows, "all=names number_of=names", {"number_of": lambda row: len(row.names)})
    assert list(table.render_lines()) == ["ALL   NUMBER OF", "x             1", "x, y          2"]


@pytest.mark.parametrize("words", [*((*path, *words) for path, words in CALLS.items()), *MORE], ids=" ".join)
def test_the_tables_of_every_command_fit_80_columns(
    words: tuple[str, ...], url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = Table.render_lines

    def lines(table: Table, width: int, wide: bool) -> list[str]:
        kept = Table(table.names, [list(row) for row in table.rows])
        found = list(whole(kept, 80, wide=wide))
        if not wide:
            check(kept, found, 80)
        return found

    monkeypatch.setattr(Table, "render_lines", lines)
    done = CliRunner().invoke(app, [HERE.get(word, word) for word in words], env={"RINGRIFT_API": url})
    assert done.exit_code == 0, (done.output, done.exception)

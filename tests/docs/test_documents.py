"""The tests, commands, links, metrics and endpoints that the documentation mentions exist."""

from __future__ import annotations

import ast
import asyncio
import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.cli.aliases import expand_aliases
from ringrift_cluster.cli.app import app
from ringrift_cluster.compat.paths import REMOVED_PATHS
from ringrift_cluster.compat.variables import list_ignored_env_var_warnings
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.protocol.problems import ERROR_KINDS
from statemachine.settings import codec as settings_codec
from tests.docs.reference.monitoring import metrics_page
from tests.support.endpoints import ENDPOINTS
from tests.support.release_check.catalog import MAKEFILES
from tests.support.sample_voter import fetch_sample_responses, list_metric_names

ROOT = Path(__file__).resolve().parents[2]
DOCS = [ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]
GUARANTEES = ROOT / "docs" / "reference" / "guarantees.md"
TESTING = ROOT / "docs" / "internals" / "testing.md"
#: The migration guide mentions both former and current names.
MIGRATING = ROOT / "docs" / "reference" / "migrating.md"
#: This page also shows guessed commands, such as `models ls`.
COMMAND_LINE = ROOT / "docs" / "reference" / "command-line.md"
RULES = ROOT / "deploy" / "prometheus" / "rules.yml"
UNITS = [ROOT / "deploy" / "node.example.toml", ROOT / "deploy" / "ringrift-node.service"]
PACKAGES = ("ringrift_cluster", "executors")

NODE = "ringrift-node"
#: Matches a test file path, optionally followed by a test name.
TEST = re.compile(r"\b(tests/[\w/]+\.py)(?:::(\w+(?:::\w+)*))?")
LINK = re.compile(r"\]\(([^)\s#]*)(?:#([^)\s]*))?\)")
ENDPOINT = re.compile(r"\b(GET|HEAD|POST|PUT|DELETE) (/[\w/{}-]+(?:\.json)?)")
#: A path in backticks is an endpoint, unless it starts with one of these directories.
PATH = re.compile(r"`(/(?!(?:dev|home|var|workspace)\b)[a-z][\w/{}-]*)`")
METRIC = re.compile(r"\bringrift_[a-z_]+\b")
INLINE = re.compile(r"`([^`]+)`")
CODE = re.compile(r"\b([45]\d\d) `(\w+)`")
#: Matches a setting field, but not a file name such as limits.py.
FIELD = re.compile(r"(?<!/)\b(timing|limits|retention|artifacts)\.([a-z]\w+)")
VARIABLE = re.compile(r"\bRINGRIFT_[A-Z0-9_]*[A-Z0-9]\b")
APPLICATION: Any = app
#: Commands with subcommands, so that text such as `nodes drain` is recognized as a command.
GROUPS_OF_COMMANDS = frozenset(name for name, command in APPLICATION.commands.items() if hasattr(command, "commands"))
each_document = pytest.mark.parametrize("document", DOCS, ids=lambda path: str(path.relative_to(ROOT)))


# --- Markdown ---------------------------------------------------------------------------------------

FENCED_BLOCK = re.compile(r"^ *```(\w*)[^\n]*\n(.*?)^ *```", flags=re.MULTILINE | re.DOTALL)
#: Languages of fenced blocks that contain program output or a diagram.
NOT_COMMANDS = ("text", "mermaid")


def without_fenced_blocks(text: str) -> str:
    return FENCED_BLOCK.sub("", text)


def inline_code(text: str) -> list[str]:
    """Return the inline code spans. An unmatched backtick affects only its own paragraph."""
    paragraphs = without_fenced_blocks(text).split("\n\n")
    return [" ".join(code.split()) for paragraph in paragraphs for code in INLINE.findall(paragraph)]


def without_output(text: str) -> str:
    """Remove program output. A `console` block keeps its `$ ` commands and their continuation lines."""

    def commands(block: re.Match[str]) -> str:
        if block[1] == "console":
            typed = re.findall(r"^ *\$ ((?:'[^']*'|\\\n|.)*)", block[2], flags=re.MULTILINE)
            return "\n".join(["```sh", *typed, "```"])
        return "" if block[1] in NOT_COMMANDS else block[0]

    return FENCED_BLOCK.sub(commands, text)


# --- tests ------------------------------------------------------------------------------------------


@cache
def names_in(path: Path) -> frozenset[str]:
    """Return the pytest names of a file's tests and classes: `test_x`, `TestY`, `TestY::test_x`."""
    found: set[str] = set()

    def gather(nodes: list[ast.stmt], prefix: str) -> None:
        for node in nodes:
            match node:
                case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) if name.startswith("test_"):
                    found.add(prefix + name)
                case ast.ClassDef(name=name) if name.startswith("Test"):
                    found.add(prefix + name)
                    gather(node.body, f"{prefix}{name}::")
                case ast.Assign(targets=[ast.Name(id=name)]) if name.startswith("Test"):
                    found.add(prefix + name)

    gather(ast.parse(path.read_text(encoding="utf-8")).body, "")
    return frozenset(found)


def missing_tests(text: str) -> list[str]:
    missing = []
    for file, name in TEST.findall(text):
        path = ROOT / file
        if not path.is_file() or (name and name not in names_in(path)):
            missing.append(f"{file}::{name}")
    return missing


@each_document
def test_every_test_that_a_document_names_exists(document: Path) -> None:
    assert missing_tests(document.read_text(encoding="utf-8")) == []


def test_every_section_of_the_guarantees_has_tests() -> None:
    promises = GUARANTEES.read_text(encoding="utf-8").partition("\n## Not guaranteed")[0]
    sections = anchors("\n".join(re.findall(r"^#+ .+(?=\n\n- )", promises, flags=re.MULTILINE)))
    rows = [line for line in TESTING.read_text(encoding="utf-8").splitlines() if TEST.search(line)]
    assert sections
    assert sections - {anchor for row in rows for _, anchor in LINK.findall(row)} == set()


# --- commands ---------------------------------------------------------------------------------------


def logical_lines(text: str) -> Iterator[str]:
    """Yield the command lines of code blocks, joining continuation lines and quoted newlines."""
    open_line, fenced = "", False
    for line in without_output(text).splitlines():
        if line.lstrip().startswith("```"):
            fenced = not fenced
            continue
        # An indented line with inline code continues a list item.
        is_code = fenced or (line.startswith("    ") and "`" not in line)
        if not open_line and not (is_code and f"{NODE} " in line):
            continue
        open_line = open_line.removesuffix("\\") + line + "\n" * (not line.endswith("\\"))
        try:
            shlex.split(open_line, comments=True)
        except ValueError:
            continue
        yield open_line
        open_line = ""
    assert not open_line, f"a quotation or continuation has no end: {open_line}"


def command_lines(text: str) -> Iterator[list[str]]:
    """Yield the arguments after `ringrift-node` in code blocks and inline code."""
    inline = inline_code(text)
    # `cluster = ...` assigns a value to a key or a variable.
    phrases = [code for code in inline if re.match(r"\S+ [^=]", code)]
    short = [f"{NODE} {code}" for code in phrases if code.partition(" ")[0] in GROUPS_OF_COMMANDS]
    for line in (*logical_lines(text), *(code for code in inline if code.startswith(f"{NODE} ")), *short):
        words = shlex.split(line, comments=True)
        if NODE in words:
            yield words[words.index(NODE) + 1 :]
    for given in re.findall(r'make demo ARGS=(?:"([^"]*)"|([^\s"`]+))', text):
        yield ["demo", *shlex.split("".join(given))]


def wrong_in(words: list[str]) -> str:
    """Describe the invalid part of a command line, or return an empty string."""
    command = APPLICATION
    rest = [word.strip("[]") for word in words]
    while hasattr(command, "commands") and rest:
        if rest[0].startswith("-") and (command is APPLICATION or command.invoke_without_command):
            break
        name = rest.pop(0)
        if name not in command.commands:
            return f"no command {name!r}"
        command = command.commands[name]
    options = {spelling: p for p in command.params for spelling in (*p.opts, *p.secondary_opts) if spelling[0] == "-"}
    arguments = [p for p in command.params if p.param_type_name == "argument"]
    needed = {p.opts[0] for p in command.params if p.required and p not in arguments} if rest else set()
    positional, helped = 0, False
    while rest:
        word = rest.pop(0)
        if word in ("|", ">", "&", "&&", ";", "--"):
            break
        if word == "-" or not word.startswith("-"):
            positional += 1
            continue
        name, equals, _ = word.partition("=")
        helped |= name == "--help"
        if name != "--help" and name not in options:
            return f"no option {name!r}"
        if name in options and not options[name].is_flag and not equals:
            if not rest:
                return f"{name} without its value"
            rest.pop(0)
        needed -= set(options[name].opts) if name in options else set()
    if positional > len(arguments) and all(p.nargs != -1 for p in arguments):
        return f"{positional} arguments"
    # A command that is only mentioned has no arguments.
    return f"{', '.join(sorted(needed))} is left out" if needed and not helped else ""


def read_without_removed_names(document: Path) -> str:
    """Return a document without the first column of the changelog's tables of removed names."""
    text = document.read_text(encoding="utf-8")
    return re.sub(r"(?m)^\| Removed .*\n(?:\|.*\n)+", lambda table: re.sub(r"(?m)^\|[^|]*", "", table[0]), text)


@pytest.mark.parametrize("document", [*DOCS, RULES], ids=lambda path: path.name)
def test_every_command_line_is_one_that_the_application_takes(document: Path) -> None:
    lines = list(command_lines(read_without_removed_names(document)))
    if document == COMMAND_LINE:
        lines = [expand_aliases(words) for words in lines]
    assert {" ".join(words): wrong for words in lines if (wrong := wrong_in(words))} == {}


def options_of(command: Any) -> set[str]:
    """Return all option spellings of a command and its subcommands."""
    below = (options_of(one) for one in getattr(command, "commands", {}).values())
    return {name for p in command.params for name in (*p.opts, *p.secondary_opts)}.union(*below)


#: Options of other programs, such as curl, pytest, a built-in workload, the simulation and a benchmark.
FOREIGN_OPTIONS = {
    "--long",
    "--distributed",
    "--max-restarts",
    "--db={each:games}",
    "--opening-plies",
    "--lines",
    "--cacert",
    "--user",
    "--use-gpu-tree",
    "--no-gpu-tree",
    "--no-auto-tune-batch-size",
    "--held-up",
    "--every",
    # The options of Slurm's sbatch.
    *("--ntasks", "--ntasks-per-node", "--ntasks-per-gpu", "--tres-per-task", "--exclusive", "--overcommit"),
    *("--cpus-per-task", "--cpus-per-gpu", "--mincpus", "--mem", "--mem=0", "--mem-per-cpu", "--mem-per-gpu"),
    *("--gres", "--gpus-per-node", "--gpus-per-task", "--gpus-per-socket", "--sockets-per-node"),
}


@each_document
def test_every_documented_option_exists(document: Path) -> None:
    code_spans = inline_code(read_without_removed_names(document))
    named = {code.split()[0].removesuffix(",") for code in code_spans if code.startswith("--")}
    assert named - options_of(APPLICATION) - FOREIGN_OPTIONS - {"--help", "--"} == set()


# --- links, endpoints, codes, metrics ----------------------------------------------------------------------


@cache
def anchors(text: str) -> set[str]:
    """Return a document's heading anchors, as common Markdown viewers generate them."""
    headings = re.findall(r"^#+ (.+)$", without_fenced_blocks(text), flags=re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(document: Path, text: str) -> list[str]:
    broken = []
    for file, anchor in LINK.findall(text):
        path = document.parent / file if file else document
        if "//" in file or (path.exists() and (not anchor or anchor in anchors(path.read_text(encoding="utf-8")))):
            continue
        broken.append(f"{file}#{anchor}")
    return broken


@each_document
def test_every_link_leads_to_a_file_and_a_heading_there(document: Path) -> None:
    assert broken_links(document, document.read_text(encoding="utf-8")) == []


def served(method: str, path: str) -> bool:
    """Return whether a path or its template is in the route table. An empty method matches any method."""
    if path in ("/openapi.json", "/docs"):
        return method in ("", "GET")
    for endpoint in ENDPOINTS:
        pattern = re.sub(r"\\\{\w+(:any)?\\\}", lambda m: ".+" if m[1] else "[^/]+", re.escape(endpoint.path))
        if (path == endpoint.template or re.fullmatch(pattern, path)) and method in ("", endpoint.method):
            return True
    return False


def unserved(text: str) -> list[str]:
    named = [*ENDPOINT.findall(text), *(("", path) for path in PATH.findall(text))]
    return [f"{method} {path}" for method, path in named if not served(method, path)]


@each_document
def test_every_endpoint_that_a_document_names_is_served(document: Path) -> None:
    assert unserved(document.read_text(encoding="utf-8")) == []


def test_replacements_of_removed_endpoints_are_served() -> None:
    assert {path: missing for path, sentence in REMOVED_PATHS.items() if (missing := unserved(sentence))} == {}


@each_document
def test_every_error_code_has_its_documented_http_status(document: Path) -> None:
    named = CODE.findall(document.read_text(encoding="utf-8"))
    assert [(status, code) for status, code in named if ERROR_KINDS[code].status != int(status)] == []


def test_every_metric_of_the_alerts_and_the_documents_is_offered(tmp_path: Path) -> None:
    alerts = {name for line in re.findall(r"expr: (.*)", RULES.read_text()) for name in METRIC.findall(line)}
    told = {name for document in DOCS for name in re.findall(r"`(ringrift_[a-z_]+)`", document.read_text())}
    assert len(alerts) >= 5
    assert told
    offered = list_metric_names(asyncio.run(fetch_sample_responses(tmp_path, "/metrics"))[0])
    assert alerts - offered == set()
    # The generated reference also has the metrics of roles and hardware that the sample node does not have.
    declared = set(re.findall(r"^\| `(ringrift_\w+)`", "\n".join(metrics_page()), flags=re.MULTILINE))
    assert told - offered - declared - set(PACKAGES) == set()


# --- settings, variables, targets, files ------------------------------------------------------------


@each_document
def test_every_field_of_a_setting_that_a_document_names_exists(document: Path) -> None:
    named = [field for field in FIELD.findall(document.read_text(encoding="utf-8")) if field[1] != "md"]
    assert [
        f"{group}.{name}" for group, name in named if name not in settings_codec.GROUPS[group].__struct_fields__
    ] == []


@each_document
def test_every_setting_that_a_document_sets_is_taken(document: Path) -> None:
    for words in command_lines(document.read_text(encoding="utf-8")):
        if words[:2] == ["settings", "set"] and len(words) > 3 and words[3][0] == "{":
            settings_codec.decode_setting_json(words[2], words[3])


def unknown_node_settings(text: str) -> set[str]:
    """Return the top-level keys in TOML examples that are neither node settings nor keys of `ringrift.toml`."""
    blocks = [body for language, body in FENCED_BLOCK.findall(text) if language == "toml"]
    top_levels = [re.split(r"^ *\[", block, flags=re.MULTILINE)[0] for block in blocks]
    keys = {key for part in top_levels for key in re.findall(r"^ *([a-z_]+) = ", part, flags=re.MULTILINE)}
    indented = re.findall(r"^ {4,}([a-z_]+) = ", without_fenced_blocks(text), flags=re.MULTILINE)
    return {*(keys - {"configs"}), *indented} - set(Settings.model_fields)


@each_document
def test_every_documented_settings_file_key_exists(document: Path) -> None:
    assert unknown_node_settings(document.read_text(encoding="utf-8")) == set()


@cache
def known_variables() -> set[str]:
    """Return the environment variables of node settings and those that appear literally in the code."""
    code = "".join(
        path.read_text() for package in (*PACKAGES, "statemachine") for path in (ROOT / package).rglob("*.py")
    )
    aliases = (getattr(field.validation_alias, "choices", ()) for field in Settings.model_fields.values())
    return {str(name) for names in aliases for name in names} | set(re.findall(r"\"(RINGRIFT_[A-Z0-9_]+)\"", code))


@pytest.mark.parametrize("document", [*DOCS, *UNITS], ids=lambda path: path.name)
def test_every_variable_that_a_document_names_is_read(document: Path) -> None:
    named = set(VARIABLE.findall(document.read_text(encoding="utf-8")))
    old = {name for name in named if document == MIGRATING and list_ignored_env_var_warnings({name: ""})}
    assert named - old - known_variables() == set()


@each_document
def test_every_target_of_make_that_a_document_names_exists(document: Path) -> None:
    targets = re.findall(r"^([a-z-]+):", "".join(file.read_text() for file in MAKEFILES), flags=re.MULTILINE)
    text = without_output(document.read_text(encoding="utf-8"))
    code = "\n".join([*inline_code(text), *(body for _, body in FENCED_BLOCK.findall(text))])
    named = re.findall(r"^ *make ([a-z-]+)", code, flags=re.MULTILINE)
    named += re.findall(r"^ {4}make ([a-z-]+)", text, flags=re.MULTILINE)
    assert set(named) - set(targets) == set()


@cache
def project_files() -> frozenset[str]:
    """Return the paths of all files in subdirectories, relative to the root and with a leading slash."""
    folders = [folder for folder in ROOT.iterdir() if folder.is_dir() and not folder.name.startswith(".")]
    return frozenset(f"/{path.relative_to(ROOT)}" for folder in folders for path in folder.rglob("*"))


@each_document
def test_every_file_of_the_project_that_a_document_names_exists(document: Path) -> None:
    code = inline_code(document.read_text(encoding="utf-8"))
    named = {name for name in code if re.fullmatch(r"(?!/)[\w/.-]+\.(?:py|toml|service|yml)|deploy/[\w/.-]+", name)}
    named -= {"environment.yml", "pylock.ringrift.toml", "pylock.toml", "uv.toml"}  # These are files of users.
    missing = {name for name in named if not (ROOT / name).exists()}
    assert {name for name in missing if not any(path.endswith(f"/{name}") for path in project_files())} == set()


# --- the checks themselves --------------------------------------------------------------------------


def test_document_checks_detect_errors(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# A title\n")
    here = "tests/docs/test_documents.py"
    assert missing_tests(f"`{here}::test_document_checks_detect_errors` `{here}`") == []
    assert missing_tests(f"`{here}::test_nobody` `tests/none.py`") == [f"{here}::test_nobody", "tests/none.py::"]
    text = "    ringrift-node work add \\\n        --no-such\n\nand `ringrift-node fly`\n    make demo ARGS=--fast\n"
    wrong = [wrong_in(words) for words in command_lines(text)]
    assert wrong == ["no option '--no-such'", "no command 'fly'", "no option '--fast'"]
    steps = (
        "1. Run it:\n\n    ```console\n    $ ringrift-node work add \\\n        --no-such\n"
        "    ringrift-node can't fly\n    ```\n\n    Then it's `ringrift-node swim`.\n"
    )
    assert [wrong_in(words) for words in command_lines(steps)] == ["no option '--no-such'", "no command 'swim'"]
    assert anchors("# A title\n```sh\n# a comment\n```\n") == {"a-title"}
    assert unknown_node_settings("```toml\nnode_id = 'a'\ncolor = 1\n[build]\nrun = []\n```\n") == {"color"}
    assert wrong_in(["status", "too", "many"]) == "2 arguments"
    assert wrong_in(["status", "--api"]) == "--api without its value"
    lines = command_lines("`cluster raft verify --json` `cluster raft verify` `cluster voters fly v1`")
    assert [wrong_in(words) for words in lines] == ["--data-dir is left out", "", "no command 'fly'"]
    assert broken_links(page, "[x](page.md#a-title) [y](#nowhere) [z](none.md) [w](https://a)") == [
        "#nowhere", "none.md#"
    ]  # fmt: skip
    assert unserved("`GET /status`, POST /status, `/nowhere`, GET /work/w-1") == ["POST /status", " /nowhere"]

"""Messages, help texts and the manual use the standard command names, not their hidden aliases."""

import re
from pathlib import Path

from ringrift_cluster.compat import cli_names

ROOT = Path(__file__).parents[2]
HIDDEN_PATHS = {*cli_names.COMMANDS, *cli_names.HIDDEN_COMMANDS}
#: A command after the program's name, or in backquotes. Without a second word, the latter may be a field name.
COMMAND = re.compile(r"(?<![/\w])ringrift-node ([a-z][a-z -]*)|(?<![^\s(\[\"])`(?!ringrift)([a-z-]+ [a-z-][a-z -]*)")
#: The sections that list the aliases.
ALIAS_SECTION = re.compile(r"^#+ (?:Aliases|Renamed commands)\n.*?(?=^#|\Z)", flags=re.MULTILINE | re.DOTALL)
#: The state machine's refusals are part of its released behaviour, so their texts cannot change.
FROZEN = {
    ("statemachine/experiments/branches.py", "workload"),
    ("statemachine/models/registry.py", "feature-level"),
    ("statemachine/nodes/membership.py", "voters"),
}


def find_hidden_names(text: str, *, is_script: bool = False) -> set[str]:
    """Return the hidden paths with which the commands in a text start. In JavaScript, backquotes delimit strings."""
    joined = re.sub(r'"\n +f?"', "", ALIAS_SECTION.sub("", text))
    commands = [(full or ("" if is_script else short)).split() for full, short in COMMAND.findall(joined)]
    return {" ".join(words[:length]) for words in commands for length in range(1, 4)} & HIDDEN_PATHS


def test_no_source_file_or_document_recommends_a_hidden_name() -> None:
    files = [
        file
        for directory in ("ringrift_cluster", "executors", "statemachine", "docs", "examples")
        for file in (ROOT / directory).rglob("*")
        if file.suffix in (".py", ".js", ".toml", ".yml", ".yaml", ".md")
    ]
    found = {
        (str(file.relative_to(ROOT)), name)
        for file in (*files, ROOT / "README.md", ROOT / "CONTRIBUTING.md")
        for name in find_hidden_names(file.read_text("utf-8"), is_script=file.suffix == ".js")
    }
    assert sorted(found) == sorted(FROZEN)


def test_hidden_names_are_detected() -> None:
    text = 'Run `models keep g3`, "`ringrift-node "\n    f"drain {node}`" or `nodes retire`. The key `gpus` is a field.'
    assert find_hidden_names(text) == {"models keep", "drain"}

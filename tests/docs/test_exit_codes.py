"""The manual lists the exit codes that the commands and the node process have."""

import re
from pathlib import Path

from ringrift_cluster.cli.app import EXIT_CODES
from ringrift_cluster.node import shutdown

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "command-line.md"


def read_exit_codes(heading: str) -> dict[int, str]:
    """Return the meaning of each code in the table below a heading."""
    section = PAGE.read_text(encoding="utf-8").partition(f"# {heading}\n")[2].partition("\n#")[0]
    rows = re.findall(r"^\| (\d+) \| (.*)\. \|$", section, flags=re.MULTILINE)
    return {int(code): meaning for code, meaning in rows}


def test_the_exit_codes_of_commands_match_the_help() -> None:
    assert {code: f"{meaning}." for code, meaning in read_exit_codes("Exit codes").items()} == EXIT_CODES


def test_every_exit_code_of_the_node_process_is_listed() -> None:
    codes = {value for name, value in vars(shutdown).items() if name.startswith("EXIT_")}
    assert read_exit_codes("Exit codes of the node process").keys() == codes

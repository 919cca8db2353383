"""Messages recommend the standard command names, not their hidden aliases."""

import re
from pathlib import Path

from ringrift_cluster.compat import cli_names

ROOT = Path(__file__).parents[2]


def test_no_source_file_recommends_a_hidden_alias():
    recommendation = re.compile(rf"ringrift-node (?:{'|'.join(cli_names.COMMANDS)})(?![\w-])")
    files = [
        file
        for package in ("ringrift_cluster", "executors", "statemachine")
        for file in (ROOT / package).rglob("*")
        if file.suffix in (".py", ".js", ".toml", ".yml", ".yaml")
    ]
    assert files
    assert [(file, alias) for file in files for alias in recommendation.findall(file.read_text("utf-8"))] == []

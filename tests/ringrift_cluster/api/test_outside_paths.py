"""A value may name data anywhere, but no other file outside the job's directory, however the path is written."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ringrift_cluster.api.outside_paths import DATA_EXTENSIONS, contains_path_outside_job

DATA_PATHS = ["/data/books/UHO_4060_v2.epd", "/mnt/nets/b18-s1.bin.gz", "~/games.jsonl", "../sets/a.npz", "books/a"]
OTHER_PATHS = [
    *("/data/node-token", "/proc/self/environ", "/bin/sh", "~/.bashrc", "../../node-token", "/data/syzygy"),
    *("/srv/train.py", "/srv/key.json", "/data/a.npz/../node-token", "/data/a.npz.py", "/data/node-token?a.db"),
    *("/data/node-token,a.npz", "/data/node-token a.npz", "/data/a.npz:/data/node-token", "file:/data/node-token"),
    *("~/.config/gcloud/credentials.db", "/srv/site-packages/a.pth"),
]


def spellings(path: str) -> list[str]:
    return [path, f"a,{path}", f"File={path}", json.dumps({"File": path})]


@pytest.mark.parametrize("path", DATA_PATHS)
def test_a_data_file_may_be_anywhere(path: str) -> None:
    assert not any(map(contains_path_outside_job, spellings(path)))


@pytest.mark.parametrize("path", OTHER_PATHS)
def test_other_files_must_be_in_the_directory_of_the_job(path: str) -> None:
    assert all(map(contains_path_outside_job, spellings(path)))


@pytest.mark.parametrize("value", [r"(?P<loss>\d+\.\d+)\s*$", r'{"name": "a \"b\""}', r"a\tb", "a\\", "8/8/k7 w - -"])
def test_text_with_backslashes_is_not_a_path(value: str) -> None:
    assert not contains_path_outside_job(value)


@pytest.mark.parametrize("prefix", [r"\/", r"\u002f", r"\x2F", r"\057", r"\U0000002f", r"a\n/", r"\u002e\u002e/"])
@pytest.mark.parametrize("depth", range(5))
def test_an_escape_does_not_hide_a_path(prefix: str, depth: int) -> None:
    assert contains_path_outside_job(prefix.replace("\\", "\\" * 2**depth) + "node-token")


def test_the_manual_lists_every_data_extension() -> None:
    manual = (Path(__file__).parents[3] / "docs/reference/job-templates.md").read_text()
    assert [extension for extension in DATA_EXTENSIONS if f"`.{extension}`" not in manual] == []

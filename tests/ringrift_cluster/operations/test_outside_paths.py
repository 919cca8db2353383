"""A value may name no file outside the job's directory, however the path is written."""

from __future__ import annotations

import json

import pytest

from ringrift_cluster.operations.permissions.outside_paths import contains_path_outside_job

INSIDE_PATHS = ["UHO_4060_v2.epd", "nets/b18-s1.bin.gz", "./games.jsonl", "books/a", "a..b.npz"]
OUTSIDE_PATHS = [
    *("/var/lib/ringrift/raft/journal.db", "/mnt/nets/b18-s1.bin.gz", "~/games.jsonl", "../sets/a.npz"),
    *("/data/node-token", "/proc/self/environ", "/bin/sh", "~/.bashrc", "../../node-token", "/data/syzygy"),
    *("/srv/train.py", "/srv/key.json", "/data/a.npz/../node-token", "/data/a.npz.py", "/data/node-token?a.db"),
    *("/data/node-token,a.npz", "/data/node-token a.npz", "/data/a.npz:/data/node-token", "file:/data/node-token"),
    *("~/.config/gcloud/credentials.db", "/srv/site-packages/a.pth"),
]


def spellings(path: str) -> list[str]:
    return [path, f"a,{path}", f"File={path}", json.dumps({"File": path})]


@pytest.mark.parametrize("path", INSIDE_PATHS)
def test_a_relative_path_stays_in_the_directory_of_the_job(path: str) -> None:
    assert not any(map(contains_path_outside_job, spellings(path)))


@pytest.mark.parametrize("path", OUTSIDE_PATHS)
def test_a_path_outside_the_job_is_found_whatever_its_extension(path: str) -> None:
    assert all(map(contains_path_outside_job, spellings(path)))


@pytest.mark.parametrize("value", [r"(?P<loss>\d+\.\d+)\s*$", r'{"name": "a \"b\""}', r"a\tb", "a\\", "8/8/k7 w - -"])
def test_text_with_backslashes_is_not_a_path(value: str) -> None:
    assert not contains_path_outside_job(value)


@pytest.mark.parametrize("prefix", [r"\/", r"\u002f", r"\x2F", r"\057", r"\U0000002f", r"a\n/", r"\u002e\u002e/"])
@pytest.mark.parametrize("depth", range(5))
def test_an_escape_does_not_hide_a_path(prefix: str, depth: int) -> None:
    assert contains_path_outside_job(prefix.replace("\\", "\\" * 2**depth) + "node-token")

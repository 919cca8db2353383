"""The changes to a project's copy are the same with inotify and with a scan."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from executors.process import directory_scans
from executors.process.tree_changes import TreeChanges


def run_script(root: Path, script: str) -> None:
    subprocess.run(["bash", "-ec", script], cwd=root, check=True)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    run_script(tmp_path, "mkdir -p tree/{a/b,empty,env}; cd tree; echo 1 > a/b/file; touch top env/pyvenv.cfg")
    return tmp_path / "tree"


@pytest.mark.parametrize("missing", ["nothing", "ctypes", "inotify"])
@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("cat a/b/file; touch a/gone env/package; rm a/gone", set()),
        ("mkdir -p a/b/new/deep; touch a/b/new/deep/file $'\\xff'", {"a/b/new", "\udcff"}),
        ("rmdir empty; mkdir empty; touch empty/new", {"empty/new"}),
        ("echo 2 >> a/b/file", None),
        ("chmod +x top", None),
        ("chmod o+t a/b", None),
        ("rm top", None),
        ("mv a ../old; mkdir a", None),
        ("mv a/b/file a/b/other", None),
    ],
)
def test_each_change_is_found(root: Path, monkeypatch: pytest.MonkeyPatch, missing: str, script: str, expected):
    with monkeypatch.context() as patch:
        if missing == "ctypes":
            patch.setitem(sys.modules, "ctypes", None)
        elif missing == "inotify":
            patch.setattr("ctypes.CDLL", lambda _: object())
        changes = TreeChanges(str(root))
    assert changes.find_new_paths() == set()
    run_script(root, script)
    assert changes.find_new_paths() == expected


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has inotify")
def test_a_new_file_needs_no_scan(root: Path, monkeypatch: pytest.MonkeyPatch):
    changes = TreeChanges(str(root))
    monkeypatch.delattr(directory_scans, "list_states")
    (root / "a/new").touch()
    assert changes.find_new_paths() == {"a/new"}
    (root / "a/new").unlink()
    assert changes.find_new_paths() == set()


def test_one_path_is_classified_as_a_scan_does(root: Path):
    run_script(root, "mkdir -p .git/x a/__pycache__ target/x; touch a/{.cache,__pycache__/x} target/CACHEDIR.TAG")
    paths = [str(path.relative_to(root)) for path in root.rglob("*")]
    scanned_paths = {path for path in paths if directory_scans.is_scanned(str(root), path)}
    assert scanned_paths == directory_scans.list_versions(str(root)).keys()

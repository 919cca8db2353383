"""The oracle of the training scenario accepts valid histories and reports each kind of violation."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path

import pytest

from executors.storage import directory_archive
from executors.storage.store import BlobStore
from tests.system.chaos.training import project
from tests.system.chaos.training.oracle import DiskOracle, Start, find_setbacks
from tests.system.chaos.training.project import Record

FILES = {
    "champion": Record("model", 10, 1),
    "old state": Record("state", 10, 1),
    "rejected": Record("model", 20, 2, "weak"),
    "model": Record("model", 30, 3, "weak"),
    "state": Record("state", 30, 3),
    "old game": Record("games", 5),
    "game 1": Record("games", 15),
    "game 2": Record("games", 25),
}
NEEDED = {"champion", "model", "state", "game 1", "game 2"}


@pytest.fixture
def oracle() -> DiskOracle:
    oracle = DiskOracle("storage", window_games=2)
    assert not oracle.find_losses({"storage": FILES, "worker": FILES}, "champion")
    return oracle


def without(digest: str) -> dict[str, Record]:
    return {name: record for name, record in FILES.items() if name != digest}


@pytest.mark.parametrize(
    ("continued", "newest_stored", "setbacks"), [(0, 0, 0), (3, 3, 0), (3, 0, 0), (2, 3, 1), (0, 1, 1)]
)
def test_a_start_from_less_than_the_newest_state_is_reported(continued: int, newest_stored: int, setbacks: int) -> None:
    assert len(find_setbacks([Start(1, 1, continued, newest_stored)])) == setbacks


@pytest.mark.parametrize("digest", FILES)
@pytest.mark.parametrize("worker_keeps_it", [False, True])
def test_only_needed_files_must_stay_on_the_storage_node(
    oracle: DiskOracle, digest: str, worker_keeps_it: bool
) -> None:
    disks = {"storage": without(digest), "worker": FILES if worker_keeps_it else {}}
    losses = oracle.find_losses(disks, "champion")
    assert [loss.partition(",")[0] for loss in losses] == ([digest] if digest in NEEDED else [])


def test_a_new_file_is_needed_before_it_reaches_the_storage_node(oracle: DiskOracle) -> None:
    assert not oracle.find_losses({"storage": FILES, "worker": {"new": Record("state", 40, 4)}}, "champion")
    assert len(oracle.find_losses({"storage": FILES}, "champion")) == 1


def test_a_restarted_line_does_not_supersede_the_newest_state(oracle: DiskOracle) -> None:
    restarted = {"restarted": Record("state", 40, 1)}
    assert len(oracle.find_losses({"storage": without("state") | restarted}, "champion")) == 1


def test_a_partial_model_replaces_the_model_of_its_input_state(oracle: DiskOracle) -> None:
    partial = {"partial": Record("model", 40, 4, "partial")}
    assert not oracle.find_losses({"storage": without("model") | partial}, "champion")
    assert oracle.select_needed_files("champion").keys() == NEEDED - {"model"} | {"partial"}


def test_the_partial_model_of_a_forgotten_job_does_not_replace_a_model(oracle: DiskOracle) -> None:
    oracle.forgotten_jobs.add(40)
    partial = {"partial": Record("model", 40, 4, "partial")}
    assert len(oracle.find_losses({"storage": without("model") | partial}, "champion")) == 1
    assert not oracle.find_losses({"storage": FILES}, "champion")


def test_the_trainer_counts_its_state_and_sees_orphaned_states(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("state", "out", "verdicts", "node/artifacts/orphans"):
        (tmp_path / name).mkdir(parents=True)
    Record("state", 30, 3).write(tmp_path / "state/record")
    with (tmp_path / "node/artifacts/orphans" / ("a" * 64)).open("wb") as archive:
        directory_archive.pack(tmp_path / "state", archive)
    digest = BlobStore(tmp_path / "node/artifacts").add(b"record model 20 2 weak\n")
    assert project.read_disks(tmp_path) == {"node": {"a" * 64: FILES["state"], digest: FILES["rejected"]}}

    FILES["old state"].write(tmp_path / "state/record")
    (tmp_path / "verdicts/40").write_text("weak")
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    project.train(40, tmp_path / "out", tmp_path / "state", tmp_path)
    assert Start(**json.loads((tmp_path / "starts").read_text())) == Start(40, os.getpid(), 1, 3)
    assert project.read_record(tmp_path / "state/record") == Record("state", 40, 2)
    assert project.read_record(tmp_path / "out/model") == Record("model", 40, 2, "weak")

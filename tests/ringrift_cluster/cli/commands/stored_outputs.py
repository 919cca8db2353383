"""Gives an in-process cluster outputs and models to download."""

from __future__ import annotations

import hashlib
import io
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest

from executors.storage import directory_archive
from ringrift_cluster.client import Client
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.types import Output
from tests.support.fake_voters import FakeVoter

CONFIG = "hex8_2p"


class Worker:
    """Completes work items with real files, each of which counts as one game."""

    def __init__(self, voter: FakeVoter, client: Client, folder: Path) -> None:
        self.voter, self.client, self.folder = voter, client, folder

    def complete(self, work: str, files: dict[str, bytes], kind: str = "records", test: str = "") -> None:
        """Upload the files before the report, as an external worker does."""
        self._upload(files, kind)
        self._report(AddWork(work, "other", CONFIG, gauntlet=test), files, kind)

    def play(self, work: str, files: dict[str, bytes], kind: str = "games") -> None:
        """Complete a self-play job whose report registers the files, as on a node."""
        self._report(AddWork(work, "selfplay", CONFIG), files, kind)
        self._upload(files, kind)

    def pack(self, files: dict[str, bytes], *, keep_order: bool = False) -> bytes:
        """Return the artifact of a directory with these files."""
        directory = Path(mkdtemp(dir=self.folder))
        for name, content in files.items():
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_bytes(content)
        directory_archive.pack(directory, archive := io.BytesIO(), keep_order=keep_order)
        return archive.getvalue()

    def add_model(self, content: bytes) -> str:
        (self.folder / "model").write_bytes(content)
        return self.client.upload(self.folder / "model", kind="model", config=CONFIG)

    def _upload(self, files: dict[str, bytes], kind: str) -> None:
        for content in files.values():
            (self.folder / "upload").write_bytes(content)
            self.client.upload(self.folder / "upload", kind=kind, config=CONFIG)

    def _report(self, item: AddWork, files: dict[str, bytes], kind: str) -> None:
        outputs = tuple(Output(name, sha256(data), len(data), kind, {"games": 1}) for name, data in files.items())
        self.voter.commit_commands(item, ClaimWork(item.work, "gpu-1", work_types=(item.work_type,)))
        job = self.voter.machine.state.jobs[f"{item.work}.1"]
        self.voter.commit_commands(CompleteJob(job.job, job.fence, {"games": len(files)}, {}, outputs))


@pytest.fixture
def worker(voter: FakeVoter, url: str, tmp_path: Path) -> Iterator[Worker]:
    with Client(url) as client:
        yield Worker(voter, client, tmp_path)


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (folder := tmp_path / "here").mkdir()
    monkeypatch.chdir(folder)
    return folder


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}

"""`ringrift-node models export`. The conversion itself is tested with the workloads."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from typing import Any

import onnx
import pytest

from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.model_files import write_random_model

#: Each export starts a Python process.
pytestmark = pytest.mark.long("test-slow")


@pytest.fixture(autouse=True)
def work_in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_a_model_of_the_cluster_is_exported(cli: Any, voter: FakeVoter) -> None:
    write_random_model(Path("net.pt"), "hex8_2p")
    cli("models", "add", "hex8_2p", "net.pt")
    assert "hex8_2p" in cli("models", "export", code=5)
    result = json.loads(cli("models", "export", "hex8_2p", "g1", "--json"))
    assert (result["file"], result["size_bytes"]) == ("hex8_2p-g1.onnx", Path(result["file"]).stat().st_size)
    metadata = {entry.key: entry.value for entry in onnx.load(result["file"]).metadata_props}
    assert metadata["description"] == result["description"]
    inode = Path(result["file"]).stat().st_ino
    cli("models", "export", "hex8_2p", "g1")
    assert Path(result["file"]).stat().st_ino == inode
    Path(result["file"]).write_text("mine")
    cli("models", "export", "hex8_2p", "g1", code=2)
    assert Path(result["file"]).read_text() == "mine"


def test_a_downloaded_file_is_exported_without_a_cluster_and_never_replaced(cli: Any, voter: FakeVoter) -> None:
    write_random_model(Path("best.pt"), "unknown-config", "tic_tac_toe")
    content = Path("best.pt").read_bytes()
    with socket.socket() as refusing_socket:
        refusing_socket.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{refusing_socket.getsockname()[1]}"
        assert mentions(cli("models", "export", "best.pt", "--api", address), "best.onnx policy value")
    onnx.checker.check_model("best.onnx")
    assert "best.pt" in cli("models", "export", "best.pt", "--out", "./best.pt", code=2)
    assert Path("best.pt").read_bytes() == content
    assert "none.pt" in cli("models", "export", "none.pt", code=2)


@pytest.mark.parametrize("model", ["weights/net.bin", "weights"])
def test_the_model_of_a_project_is_refused(cli: Any, model: str) -> None:
    Path("weights").mkdir()
    Path("weights/net.bin").write_bytes(b"weights")
    cli("models", "add", "hex8_2p", model)
    assert mentions(cli("models", "export", "hex8_2p", "g1", code=2), "hex8_2p g1 get")
    assert not list(Path().glob("*.onnx*"))

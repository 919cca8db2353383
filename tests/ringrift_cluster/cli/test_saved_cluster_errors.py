"""Commands and `doctor` say where an address came from, and prefer the saved voter that responds."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core import context
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.fleet.certificate_files import create_ca_files
from ringrift_cluster.node.doctor import reports
from ringrift_cluster.protocol.doctor import CheckStatus, DoctorReport
from ringrift_cluster.protocol.wire import decode_response
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

TOKEN = "root-token-of-this-cluster"


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    voter = FakeVoter("a", tmp_path_factory.mktemp("voter"))
    with serve_app(create_app(build_services(voter, {}, token=TOKEN))) as served_url:
        yield served_url


@pytest.fixture
def closed_url() -> Iterator[str]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, url: str) -> SavedClusterDirectory:
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path / "saved"))
    monkeypatch.setenv("RINGRIFT_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setattr(context, "CONTACT_S", 0.0)
    monkeypatch.setattr(reports, "_check_machine_can_run_jobs", AsyncMock(return_value=[]))
    cluster_files = SavedClusterDirectory(tmp_path / "saved")
    create_ca_files(cluster_files.certs_dir)
    cluster_files.operator_token_path.write_text(TOKEN)
    cluster_files.save_api_addresses([url])
    return cluster_files


def run_doctor() -> CheckStatus:
    report = decode_response(CliRunner().invoke(app, ["doctor", "--json"]).stdout_bytes, DoctorReport)
    (check,) = [check for check in report.checks if check.name == "cluster"]
    assert not (report.healthy and check.status is CheckStatus.FAILED)
    return check.status


@pytest.mark.parametrize("problem", ["down", "wrong token", "no token", "no CA", "invalid address"])
def test_an_error_names_the_saved_directory_and_doctor_fails(
    saved: SavedClusterDirectory, closed_url: str, problem: str
) -> None:
    {
        "down": lambda: saved.save_api_addresses([closed_url]),
        "wrong token": lambda: saved.operator_token_path.write_text("another-token-of-some-length"),
        "no token": saved.operator_token_path.unlink,
        "no CA": lambda: (saved.save_api_addresses(["https://127.0.0.1:1"]), saved.ca_cert_path.unlink()),
        "invalid address": lambda: saved.save_api_addresses(["https://no address"]),
    }[problem]()
    result = CliRunner().invoke(app, ["nodes"])
    assert result.exit_code
    assert str(saved.folder) in result.stderr
    assert "RINGRIFT_HOME" in result.stderr
    assert "--api" not in result.stderr
    assert run_doctor() is CheckStatus.FAILED


def test_an_error_about_another_address_does_not_name_the_saved_directory(
    saved: SavedClusterDirectory, closed_url: str
) -> None:
    assert str(saved.folder) not in CliRunner().invoke(app, ["nodes", "--api", closed_url]).stderr


def test_doctor_warns_about_one_voter_that_is_down(saved: SavedClusterDirectory, url: str, closed_url: str) -> None:
    assert run_doctor() is CheckStatus.OK
    saved.save_api_addresses([closed_url, url])
    assert run_doctor() is CheckStatus.WARNING


def test_the_next_command_begins_with_the_voter_that_responded(
    saved: SavedClusterDirectory, url: str, closed_url: str
) -> None:
    saved.save_api_addresses([closed_url, url])
    addresses = saved.read_api_addresses()
    for first_url in (closed_url, url):
        with CliContext(addresses).connect() as client:
            assert client.session.current_url == first_url
            client.peers()
    assert saved.read_api_addresses() == addresses
    with CliContext(closed_url).connect() as client:
        assert client.session.current_url == closed_url
    saved.last_api_address_path.write_text("https://former-voter:1")
    with CliContext(addresses).connect() as client:
        assert client.session.current_url == closed_url

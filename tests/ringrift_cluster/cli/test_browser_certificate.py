"""The authority certificate for browsers follows the certificates of the nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringrift_cluster.cli.commands import certs
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.fleet.certificate_files import read_key_pair
from tests.ringrift_cluster.security.test_tls import shakes_hands


@pytest.mark.system
@pytest.mark.parametrize("is_own_cluster", [True, False])
def test_renewal_covers_new_hosts_and_drops_revoked_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], is_own_cluster: bool
) -> None:
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path))
    own = SavedClusterDirectory.for_current_user()
    own.save_api_addresses(["https://10.0.0.1:8770"])
    directory = own.certs_dir if is_own_cluster else tmp_path / "other"
    browser_file = own.browser_ca_cert_path if is_own_cluster else directory / "browser.pem"

    def is_trusted(node: str, host: str) -> bool:
        return shakes_hands(browser_file.read_bytes(), read_key_pair(directory, node), host, tmp_path)

    certs.create_certificate_authority(directory)
    certs.issue_certificate("a", ["10.0.0.1"], True, directory)
    certs.renew_browser_ca_certificate(directory)
    certs.renew_certificate("a", directory)
    assert is_trusted("a", "10.0.0.1")
    assert not capsys.readouterr().err

    certs.renew_certificate("a", directory, ["a.example"])
    certs.issue_certificate("gpu", ["*.gpu.example"], False, directory)
    assert capsys.readouterr().err.count("certs browser") == 2
    assert not is_trusted("a", "10.0.0.1")
    certs.renew_browser_ca_certificate(directory)
    assert is_trusted("a", "10.0.0.1")
    assert is_trusted("a", "a.example")
    assert is_trusted("gpu", "one.gpu.example")

    certs.revoke_certificates_by_node_or_serial("gpu", directory=directory)
    certs.renew_browser_ca_certificate(directory)
    assert not is_trusted("gpu", "one.gpu.example")

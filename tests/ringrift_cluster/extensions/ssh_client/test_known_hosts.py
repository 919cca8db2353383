"""Which keys a known-hosts file trusts and refuses, line by line as OpenSSH reads it."""

from __future__ import annotations

import base64
import hashlib
import hmac
from pathlib import Path

import asyncssh
import pytest

from ringrift_cluster.extensions.ssh_client import known_hosts
from ringrift_cluster.extensions.ssh_client.known_hosts import KnownHosts

KEYS = [asyncssh.generate_private_key("ssh-ed25519").convert_to_public() for _ in range(2)]
LINES = [key.export_public_key().decode().strip() for key in KEYS]


def hashed(host: str) -> str:
    salt = b"s" * 20
    parts = (salt, hmac.new(salt, host.encode(), hashlib.sha1).digest())
    return "|1|" + "|".join(base64.b64encode(part).decode() for part in parts)


@pytest.mark.parametrize(
    "hosts", ["gpu-1", "GPU-1,other", "gpu-*", "*", hashed("gpu-1"), hashed("[gpu-1]:2222"), "[gpu-1]:2222", "10.0.0.7"]
)
def test_a_key_is_revoked_for_a_host_however_that_is_written(hosts):
    for more in ("", f"gpu-1 {LINES[0]}\n", f"[gpu-1]:2222 {LINES[1]}\n"):
        known = KnownHosts(f"{more}@revoked {hosts} {LINES[0]}\n")
        assert KEYS[0] in known.find_keys_for_host("gpu-1", "10.0.0.7", 2222)[2]
        assert known.skipped == []
    assert KnownHosts(f"@revoked gpu-2 {LINES[0]}").find_keys_for_host("gpu-1", "10.0.0.7", 2222)[2] == []


def test_cert_authority_line_signs_hosts_but_is_not_a_host_key():
    known = KnownHosts(f"@cert-authority *.example.org {LINES[0]} ours\n")
    assert known.find_keys_for_host("a.example.org") == ([], [KEYS[0]], [])
    assert known.find_keys_for_host("a.example.com") == ([], [], [])


def test_a_line_that_cannot_be_read_is_skipped_and_named_and_the_others_count(tmp_path: Path):
    bad = [
        "gpu-1",
        "gpu-1 ssh-ed25519",
        "gpu-1 ssh-ed25519 AAAAgarbage",
        "@revoked",
        f"@forbidden gpu-1 {LINES[0]}",
        f"|1|salt {LINES[0]}",
        f"|2|c2FsdA==|aGFzaA== {LINES[0]}",
        "gpu-1 1024 35 1234567890",
        "<<<<<<< HEAD",
    ]
    good = ["", "# a comment", f"gpu-1 {LINES[1]} café \x85 \u2028 me"]
    path = tmp_path / "known_hosts"
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        path.write_text("\n".join([*bad, *good]), encoding=encoding, newline="\r\n")
        assert known_hosts.read_known_hosts_files(path).find_keys_for_host("gpu-1") == ([KEYS[1]], [], [])
        assert [number for number, _ in known_hosts.read_known_hosts_files(path).skipped] == list(
            range(1, len(bad) + 1)
        )
        assert [str(path) in complaint for complaint in known_hosts.list_warnings_for_skipped_lines(path)] == [
            True
        ] * len(bad)
    path.write_bytes(f"gpu-1 {LINES[1]} caf\xe9\n".encode("latin-1"))
    assert known_hosts.read_known_hosts_files(path).find_keys_for_host("gpu-1") == ([KEYS[1]], [], [])

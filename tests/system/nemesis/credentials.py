"""Certificates and tokens for a scenario, so that messages are authenticated as in a cluster beyond loopback."""

from __future__ import annotations

import datetime as dt
import ssl
from pathlib import Path

from ringrift_cluster.security.certs import create_ca_key_pair, issue_certificate
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from ringrift_cluster.security.tls import client_context
from tests.support.node_processes import NodeProcess

#: Certificates must remain valid when wall clocks jump by more than a year.
DAYS_EACH_WAY = 1_000


class Credentials:
    """A certificate authority, the voters' root token, a client token and a join token for followers."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._born = dt.datetime.now(dt.UTC) - dt.timedelta(days=DAYS_EACH_WAY)
        self._authority = create_ca_key_pair("nemesis", self._born, 2 * DAYS_EACH_WAY)
        self._ca = self._write("ca.crt", self._authority.cert)
        self._root_file = self._secret("root")
        self._join_file = self._secret("join")
        self.token = self._root_file.read_text()
        self.context: ssl.SSLContext = client_context(self._ca)

    def _write(self, name: str, data: bytes) -> Path:
        path = self._folder / name
        path.touch(mode=0o600)
        path.write_bytes(data)
        return path

    def _secret(self, name: str) -> Path:
        return self._write(name, generate_secret().encode())

    def flags(self, name: str, host: str, *, votes: bool) -> tuple[str, ...]:
        """Return a node's flags. Set `votes` for current and future voters, which get a voter certificate and the root
        token.
        """
        pair = issue_certificate(self._authority, name, votes, [host], self._born, 2 * DAYS_EACH_WAY)
        cert, key = self._write(f"{name}.crt", pair.cert), self._write(f"{name}.key", pair.key)
        files = ("--tls-ca", str(self._ca), "--tls-cert", str(cert), "--tls-key", str(key))
        token = ("--auth-token-file", str(self._root_file)) if votes else ("--join-token-file", str(self._join_file))
        return (*files, *token)

    def let_in(self, leader: NodeProcess) -> None:
        """Create the followers' join token and the client token, which clients then use instead of the root token."""
        for name, scope, secret in (
            ("followers", "join", self._join_file.read_text()),
            ("clients", "admin", clients := generate_secret()),
        ):
            body = {"name": name, "scope": scope, "sha256": hash_secret(secret)}
            leader.post("/tokens", body).raise_for_status()
        self.token = clients

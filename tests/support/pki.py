"""A certificate authority and certificates in a test directory."""

from __future__ import annotations

import datetime as dt
from pathlib import Path

from ringrift_cluster.security.certs import (
    KeyPair,
    RevocationReason,
    create_ca_key_pair,
    issue_certificate,
    read_certificate,
    revoke_certificates,
)
from ringrift_cluster.security.tls import TlsFiles


class Authority:
    """A certificate authority that writes ca.crt to a directory and issues certificates on request."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.pair = create_ca_key_pair("test", dt.datetime.now(dt.UTC), 30)
        self.ca = directory / "ca.crt"
        self.ca.write_bytes(self.pair.cert)

    def make(
        self, node_id: str, *, voter: bool = True, days: int = 30, age: int = 0, by: KeyPair | None = None
    ) -> KeyPair:
        """Issue a certificate with the given lifetime and age in days."""
        return issue_certificate(
            by or self.pair, node_id, voter, (), dt.datetime.now(dt.UTC) - dt.timedelta(days=age), days
        )

    def files(self, name: str, pair: KeyPair) -> TlsFiles:
        """Write (or replace) the files of one node."""
        cert, key = self.directory / f"{name}.crt", self.directory / f"{name}.key"
        for path, data in ((cert, pair.cert), (key, pair.key)):
            draft = path.with_suffix(".new")
            draft.write_bytes(data)
            draft.rename(path)
        return TlsFiles(self.ca, cert, key)

    def issue(self, node_id: str, *, voter: bool = True) -> TlsFiles:
        return self.files(node_id, self.make(node_id, voter=voter))

    def revoke(self, node_id: str) -> bytes:
        """Add the node's current certificate to ca.crl and return the revocation list."""
        path, now = self.ca.with_suffix(".crl"), dt.datetime.now(dt.UTC)
        serial = int(read_certificate((self.directory / f"{node_id}.crt").read_bytes(), now).serial, 16)
        before = path.read_bytes() if path.exists() else None
        path.write_bytes(revoke_certificates(self.pair, before, [serial], RevocationReason.KEY_COMPROMISE, now))
        return path.read_bytes()

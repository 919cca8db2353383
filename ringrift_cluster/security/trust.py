"""Creates a TLS client context without importing `cryptography`, whose import takes longer than most CLI commands."""

from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path


def revocation_list_path(ca: Path) -> Path:
    """Return the expected path of the certificate revocation list for a CA certificate."""
    return ca.with_suffix(".crl")


def ca_only_client_context(ca: Path) -> ssl.SSLContext | None:
    """Return a client context that trusts `ca`, or None if the caller must use `tls.client_context` instead.

    The full implementation is needed if a revocation list exists, or to report why `ca` cannot be loaded.
    """
    if not revocation_list_path(ca).exists():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        with suppress(OSError):
            context.load_verify_locations(cafile=ca)
            return context
    return None

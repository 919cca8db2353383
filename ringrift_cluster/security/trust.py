"""Creates a TLS client context without importing `cryptography`, whose import takes longer than most CLI commands."""

from __future__ import annotations

import re
import ssl
from contextlib import suppress
from functools import cache
from pathlib import Path


def revocation_list_path(ca: Path) -> Path:
    """Return the expected path of the certificate revocation list for a CA certificate."""
    return ca.with_suffix(".crl")


def extract_certificates(text: str) -> str:
    """Return the certificates in a text as PEM, or an empty string if there are none. Keys are left out.

    Line breaks may be missing, or be written as spaces or as `\\n`, because many forms accept only a single line.
    """
    bodies = re.findall(r"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", text, re.DOTALL)
    lines = ("\n".join(re.findall(r".{1,64}", re.sub(r"\\[nr]|\s", "", body))) for body in bodies)
    return "".join(f"-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n" for body in lines)


@cache
def write_temporary_ca_file(text: str) -> Path:
    """Write the certificates in a text to a file that exists until this process exits. Raises OSError."""
    import atexit
    import tempfile

    with tempfile.NamedTemporaryFile("w", suffix=".crt", prefix="ringrift-ca-", delete=False) as file:
        file.write(extract_certificates(text))
    path = Path(file.name)
    atexit.register(path.unlink, missing_ok=True)
    return path


def accept_private_authorities(context: ssl.SSLContext) -> ssl.SSLContext:
    """Let a context from `ssl.create_default_context` verify certificates as curl and the nodes do, and return it.

    The strict mode of that function refuses a CA without a key usage, which is what `openssl req -x509` creates.
    """
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def make_client_context_without_crl(ca: Path) -> ssl.SSLContext | None:
    """Return a client context that trusts `ca`, or None if the caller must use `tls.client_context` instead.

    The full implementation is needed if a revocation list exists, or to report why `ca` cannot be loaded.
    """
    if not revocation_list_path(ca).exists(follow_symlinks=False):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        with suppress(OSError):
            context.load_verify_locations(cafile=ca)
            return context
    return None

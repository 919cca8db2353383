"""Ed25519 signatures, with which a node authenticates to nodes that must not see its token.

The private key is derived from the node's token with HKDF, so the key needs no file and changes with the token. The
cluster state has the public key and the token's SHA-256 hash, neither of which yields the private key.

A signature has no timestamp, because clocks differ. Only its receiver sees it, and no other node accepts it.
"""

from __future__ import annotations

import httpx
import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

#: The scheme of the header `Authorization: Signature SENDER HEX_SIGNATURE`.
SIGNATURE_SCHEME = "Signature"


class ReceiverHasNoToken(httpx.ConnectError):
    """A request was not sent, because its receiver has no valid token."""


class SignedRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a request that its signature covers. Other releases must encode them in the same way."""

    sender: str
    receiver: str
    #: The hash of the receiver's token, so that a later node with the same ID does not accept the signature.
    receiver_token_sha256: str
    method: str
    path: str
    query: str
    #: The hash of the digests that a batch request asks for, or empty.
    batch: str


class NodeKey:
    """The key pair of the node that has `token`."""

    def __init__(self, token: str) -> None:
        seed = HKDF(SHA256(), length=32, salt=None, info=b"ringrift node key").derive(token.encode())
        self._private_key = Ed25519PrivateKey.from_private_bytes(seed)
        self.public_key = self._private_key.public_key().public_bytes_raw().hex()

    def sign_request(self, request: SignedRequest) -> str:
        """Return the request's Authorization header."""
        signature = self._private_key.sign(msgspec.msgpack.encode(request))
        return f"{SIGNATURE_SCHEME} {request.sender} {signature.hex()}"


def is_signature_valid(public_key: str, signature: str, request: SignedRequest) -> bool:
    """Return whether the owner of the key signed the request. The key and the signature are hexadecimal."""
    try:
        key = Ed25519PublicKey.from_public_bytes(bytes.fromhex(public_key))
        key.verify(bytes.fromhex(signature), msgspec.msgpack.encode(request))
    except InvalidSignature, ValueError:
        return False
    return True

"""The proof with which nodes authenticate to followers below feature level 9, where the state has no public keys.

Release 0.8.0 sends and accepts nothing else. The proof is keyed with the hash of the sender's token, so any node can
forge it from its copy of the state. Voters therefore never accept it.
"""

from __future__ import annotations

import hashlib
import hmac

PROOF_SCHEME = "Proof"


def build_proof_header(node_id: str, token_sha256: str, method: str, path: str, batch: str) -> str:
    """Return the Authorization header for a node's request. `batch` is the hash of a batch's digests, or empty."""
    if method == "PUT":
        message = f"ringrift upload {node_id} {path} {batch}"
    elif batch:
        message = f"ringrift batch {node_id} {path} {batch}"
    else:
        message = f"ringrift read {node_id} {path}"
    mac = hmac.digest(bytes.fromhex(token_sha256), message.encode(), hashlib.sha256)
    return f"{PROOF_SCHEME} {node_id} {mac.hex()}"

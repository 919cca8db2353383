"""Authenticates requests, using the API tokens in the cluster state.

The SHA-256 hash of a bearer token selects a record in the `tokens` table, and that record's scope must grant the scope
that the route requires. Because the table is keyed by hash, lookup time reveals nothing about the secrets. The
configured root token is compared in constant time.

A node signs its requests to a follower instead of sending its token, because the follower may not be trusted (see
`security.signatures`).
"""

from __future__ import annotations

import hashlib
import hmac
import logging
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from msgspec import structs

from executors.storage.batches import BATCH_HEADER
from executors.types import TARGET_HEADER
from ringrift_cluster.compat.proofs import PROOF_SCHEME, build_proof_header
from ringrift_cluster.operations.permissions.authorization import Caller
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.token_ends import get_token_end
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from ringrift_cluster.relay.protocol import RelayedCaller
from ringrift_cluster.security.signatures import SIGNATURE_SCHEME, SignedRequest, is_signature_valid
from statemachine.cluster.tokens import GRANTS, ROOT, find_valid_node_token, node_token_name
from statemachine.errors import Code
from statemachine.feature_levels import NODE_KEYS
from statemachine.replica import Replica
from statemachine.schema.tokens import Token
from statemachine.state import State
from statemachine.types import Scope

log = logging.getLogger("ringrift.locks")

#: After this long without a leader, a node with no root token rejects all tokens, since they may have been revoked.
MAX_LEADERLESS_MS = 3_600_000
#: Minimum interval between log messages about denied requests. Every denial is still counted.
LOG_INTERVAL_S = 1.0


#: The routes that nodes call on followers, and that therefore accept a signature instead of a token.
SIGNED_ROUTES = frozenset(
    {
        "GET /artifacts/{digest}",
        "PUT /artifacts/{digest}",
        "GET /artifacts/{digest}/upload",
        "POST /artifacts/batch",
        "PUT /artifacts/batch/contents",
        "GET /probes/{peer_id}",
        "POST /raft/learn",
    }
)
#: The only routes of the scope `read` that a node's token may call. Nodes and external workers need no others.
NODE_READ_ROUTES = frozenset(
    {
        "GET /artifacts/{digest}",
        "GET /artifacts/{digest}/info",
        "POST /artifacts/batch",
        "GET /election/leader",
        "GET /peers",
        "POST /propose",
        "GET /tokens/own",
    }
)

#: The caller of requests that require no token.
ANONYMOUS = Caller("", Scope.ADMIN)
_ROOT = Caller(ROOT, Scope.ADMIN)


class IncomingRequest(Protocol):
    """The parts of a request that authentication reads."""

    @property
    def headers(self) -> Mapping[bytes, bytes]: ...

    @property
    def scope(self) -> Mapping[str, Any]: ...


def is_signed_by_node(request: IncomingRequest) -> bool:
    """Return whether a request carries a node's signature or proof instead of a token."""
    return _get_header(request, "authorization").partition(" ")[0] in (SIGNATURE_SCHEME, PROOF_SCHEME)


def check_intended_receiver(request: IncomingRequest, own_node_id: str) -> None:
    """Raise Problem if the request is addressed to another node."""
    target = _get_header(request, TARGET_HEADER)
    if target not in ("", own_node_id):
        raise Problem(
            Code.CONFLICT,
            f"this address leads to node {own_node_id}, not to {target[:128]}; give that node a `bind` and `advertise` "
            "address that other nodes can reach",
        )


def _get_header(request: IncomingRequest, name: str) -> str:
    return request.headers.get(name.encode(), b"").decode("latin-1")


def _mark_token_if_expired(token: Token, state: State, silence_ms: int) -> Token:
    """Return the token, marked as expired if it is past its expiry, even if the cluster has not recorded that yet.

    `silence_ms` is the time without a leader, during which the cluster clock does not advance.
    """
    if token.bought_with:
        return token  # Its deadline applies only if its node has not registered, which the state machine decides.
    if not token.ended and 0 < token.expires_at_ms <= state.now_ms + silence_ms:
        return structs.replace(token, ended="expired")
    return token


class Authorizer:
    """Checks the tokens of requests to one node. `root` is the configured root token, which some followers lack."""

    def __init__(self, root: str | None, replica: Replica, monotonic_s: Callable[[], float]) -> None:
        self._root = root.encode() if root else None
        self._replica = replica
        self._monotonic_s = monotonic_s
        self._started_s = monotonic_s()
        self._logged_s = -LOG_INTERVAL_S
        self._unlogged = 0
        #: Number of denied requests, by reason.
        self.refused: Counter[str] = Counter()

    def authenticate(self, request: IncomingRequest, needed: Scope, route: str) -> Caller:
        """Return the caller if its token grants the scope `needed`.

        Raises Problem with the code `unauthorized`, `token_over` or `forbidden` otherwise.
        """
        scheme, _, credentials = request.headers.get(b"authorization", b"").partition(b" ")
        credentials = credentials.strip()
        token: Token | None
        if (relayed_caller := request.scope.get(RELAYED_CALLER)) is not None:
            token = self._authenticate_relayed_caller(request, relayed_caller, route)
        elif route in SIGNED_ROUTES and is_signed_by_node(request):
            token = self._authenticate_node_signature(request, route)
        else:
            token = self._authenticate_bearer_token(request, scheme, credentials, route)
        if token is None:
            return _ROOT
        if token.ended:
            message = f"token {token.name!r} is no longer valid: {token.ended}"
            raise self._log_and_build_auth_error(
                request, route, "over", "token_over", message, token_end=get_token_end(token.ended)
            )
        is_node_read = token.scope is Scope.NODE and needed is Scope.READ and route in NODE_READ_ROUTES
        if needed not in GRANTS[token.scope] and not is_node_read:
            message = f"token {token.name!r} has scope {token.scope}, but this request requires scope {needed}"
            raise self._log_and_build_auth_error(request, route, "scope", "forbidden", message)
        return Caller(token.name, token.scope, token.peer)

    def _authenticate_bearer_token(
        self, request: IncomingRequest, scheme: bytes, secret: bytes, route: str
    ) -> Token | None:
        """Return the record of the request's bearer token, or None if it is the root token."""
        if scheme.lower() != b"bearer" or not secret:
            raise self._log_and_build_auth_error(
                request, route, "missing", "unauthorized", "send a token as `Authorization: Bearer TOKEN`"
            )
        if self._root is not None and hmac.compare_digest(secret, self._root):
            # An ordinary API token may have been configured as this node's root token. It keeps its original scope.
            state = self._replica.live_state()
            is_api_token = state is not None and hashlib.sha256(secret).hexdigest() in state.index.tokens
            return self._find_token_record(secret) if is_api_token else None
        token = self._find_token_record(secret)
        if token is None:
            message = "the token is not known to this node"
            if self._root is None:
                message += ", which cannot verify the root token; use a token from `cluster tokens add`, or a voter"
            raise self._build_unknown_token_error(request, route, message)
        return token

    def _authenticate_relayed_caller(self, request: IncomingRequest, caller: RelayedCaller, route: str) -> Token | None:
        """Return the token record of a relayed request's caller, or None for the root token.

        If this node does not know the token, trust the name and scope that the forwarding voter reports.
        """
        if not caller.name:
            raise self._log_and_build_auth_error(
                request, route, "missing", "unauthorized", "the forwarding voter did not identify the caller"
            )
        if caller.name == ROOT:
            return None
        state = self._require_cluster_state()
        token = state.tokens.get(caller.name)
        if token is None:
            return Token(caller.name, caller.scope, sha256="", created_at_ms=0, peer=caller.peer)
        return _mark_token_if_expired(token, state, self._ms_since_leader_contact())

    def _authenticate_node_signature(self, request: IncomingRequest, route: str) -> Token:
        """Verify a node's signature and return the record of that node's token."""
        scheme, _, credentials = _get_header(request, "authorization").partition(" ")
        sender, _, signature = credentials.partition(" ")
        state = self._require_cluster_state()
        check_intended_receiver(request, self._replica.status().node_id)
        token = state.tokens.get(node_token_name(sender))
        if token is not None and (
            self._is_signature_valid(request, state, token, signature)
            if scheme == SIGNATURE_SCHEME
            else self._is_proof_valid(request, state, token)
        ):
            return _mark_token_if_expired(token, state, self._ms_since_leader_contact())
        message = f"this node cannot verify the {scheme.lower()} of node {sender[:128]!r}; retry if that node is new"
        raise self._build_unknown_token_error(request, route, message)

    def _is_signature_valid(self, request: IncomingRequest, state: State, token: Token, signature: str) -> bool:
        own_token = find_valid_node_token(state, self._replica.status().node_id)
        if own_token is None or not token.public_key:
            return False
        signed_request = SignedRequest(
            sender=token.peer,
            receiver=own_token.peer,
            receiver_token_sha256=own_token.sha256,
            method=request.scope["method"],
            path=request.scope["path"],
            query=request.scope["query_string"].decode("latin-1"),
            batch=_get_header(request, BATCH_HEADER),
        )
        return is_signature_valid(token.public_key, signature, signed_request)

    def _is_proof_valid(self, request: IncomingRequest, state: State, token: Token) -> bool:
        if state.cluster.supports(NODE_KEYS) or self._replica.status().votes:
            return False
        method, path, batch = request.scope["method"], request.scope["path"], _get_header(request, BATCH_HEADER)
        expected = build_proof_header(token.peer, token.sha256, method, path, batch)
        return hmac.compare_digest(request.headers[b"authorization"], expected.encode())

    def _find_token_record(self, secret: bytes) -> Token | None:
        state = self._require_cluster_state()
        token = state.index.tokens.get(hashlib.sha256(secret).hexdigest())
        return _mark_token_if_expired(token, state, self._ms_since_leader_contact()) if token is not None else None

    def _build_unknown_token_error(self, request: IncomingRequest, route: str, message: str) -> Problem:
        """Return the error for an unknown token. It is retryable while this node is catching up.

        A voter starts from its last snapshot, which may be older than the token.
        """
        if not self._replica.status().ready:
            return Problem("not_ready", f"{message}, but this node is still catching up; retry shortly")
        return self._log_and_build_auth_error(request, route, "unknown", "unauthorized", message)

    def _require_cluster_state(self) -> State:
        state = self._replica.live_state()
        if state is None:
            reason = self._replica.status().trouble or "retry shortly"
            raise Problem("not_ready", f"this node has not received the cluster state yet: {reason}")
        if self._root is None and self._ms_since_leader_contact() > MAX_LEADERLESS_MS:
            raise Problem(
                "not_ready",
                "this node has had no contact with a leader for over an hour, so it cannot validate tokens; "
                "send the request to a voter, or check the node log on this node's machine",
            )
        return state

    def _ms_since_leader_contact(self) -> int:
        """Return the time since the last contact with a leader, capped at the uptime of this process."""
        return min(self._replica.status().contact_age_ms, int((self._monotonic_s() - self._started_s) * 1000))

    def _log_and_build_auth_error(
        self, request: IncomingRequest, route: str, reason: str, code: str, message: str, token_end: str = ""
    ) -> Problem:
        self.refused[reason] += 1
        now = self._monotonic_s()
        if now - self._logged_s >= LOG_INTERVAL_S:
            client = request.scope.get("client") or ("?",)
            log.warning(
                "event=request_refused reason=%s client=%s route=%s detail=%s unlogged=%d",
                reason,
                client[0],
                route,
                message,
                self._unlogged,
            )
            self._logged_s, self._unlogged = now, 0
        else:
            self._unlogged += 1
        return Problem(code, message, token_end=token_end)

"""Manages the API token with which this node authenticates to other nodes. The token has only agent permissions.

    the configured token      used until the node has its own token
    `node:ID` in the state    created each time a node with a configured token starts
    <data-dir>/node-token     obtained once in exchange for a join token

Tokens are sent only to voters. Requests to followers are signed instead (see `security.signatures`).
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Generator, Iterable, Mapping
from functools import lru_cache
from pathlib import Path

import httpx
import msgspec

from executors.backoff import Backoff
from executors.storage.batches import BATCH_HEADER
from executors.storage.durable_files import write_atomically
from executors.types import TARGET_HEADER
from ringrift_cluster.client.errors import parse_error_response
from ringrift_cluster.compat.proofs import build_proof_header
from ringrift_cluster.config.members import OWN_TOKEN_FILE as FILE
from ringrift_cluster.config.members import voter_urls_from_state
from ringrift_cluster.connections.voters import describe_voter_error
from ringrift_cluster.protocol.http_errors import describe_error, safe_error_text
from ringrift_cluster.protocol.tokens import Joining
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from ringrift_cluster.security.signatures import NodeKey, ReceiverHasNoToken, SignedRequest
from statemachine.cluster.tokens import find_valid_node_token, node_token_name
from statemachine.commands import Command, encode_command
from statemachine.commands.tokens import CreateToken, RevokeToken, SetNodeKey
from statemachine.errors import Code, Rejected
from statemachine.feature_levels import NODE_KEYS
from statemachine.replica import Replica, ReplicaError
from statemachine.state import State
from statemachine.types import Scope

log = logging.getLogger("ringrift.credentials")

#: Interval at which a node checks that its token is still valid.
TOKEN_CHECK_INTERVAL_S = 15.0
TOKEN_RETRY_INTERVAL_S = 0.5
JOIN_TIMEOUT_S = 5.0
#: Initial and maximum delay before retrying the join request on all voters.
JOIN_PAUSE_S, MAX_JOIN_PAUSE_S = 2.0, 15.0


class JoinRefused(Exception):  # noqa: N818 - an expected outcome
    """The cluster rejected this node's request to join. The message gives the reason."""


class NodeAuth(httpx.Auth):
    """Adds this node's credentials to outgoing requests. Tokens are sent only to voters.

    `TARGET_HEADER` names a request's receiver. Without that header, only the base URLs in `voters` get credentials.

    If `requires_tls` is true, no token is ever sent unencrypted, not even a forwarded one, because nodes report their
    own addresses. `allows_named_token` decides whether the node may continue if its configured token is a named token
    rather than the root token.
    """

    def __init__(
        self,
        node_id: str,
        root: str | None,
        own: str | None,
        voters: Iterable[str],
        *,
        requires_tls: bool = False,
        allows_named_token: Callable[[str], bool] = lambda owner: True,
    ) -> None:
        self._allows_named_token = allows_named_token
        self._requires_tls = requires_tls
        self._node_id = node_id
        self._configured_token = root
        self._own_token = own
        self._pending_secret = generate_secret()
        self._voters = self._parse_url_origins(voters)
        self._read_state: Callable[[], State | None] = lambda: None
        #: The name of the configured token if it is a named token. Empty if it is the cluster's root token.
        self.owner = ""

    @property
    def used_join_token(self) -> bool:
        """Whether the node has only the token that it obtained with a join token, and no configured token."""
        return self._configured_token is None and self._own_token is not None

    def set_own_token(self, own: str) -> None:
        """Use `own` as the node's token for all later requests."""
        self._own_token = own

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response]:
        token = self._own_token or self._configured_token
        if self._requires_tls and token:
            # The target node may still be listed with an http URL. Switching to https is safe: the node would reject a
            # request without a token anyway, and it accepts both schemes during a migration to TLS.
            request.url = request.url.copy_with(scheme="https")
        if self._requires_tls and request.url.scheme != "https":
            request.headers.pop("authorization", None)
        elif token and "authorization" not in request.headers and (header := self._build_authorization(request, token)):
            request.headers["authorization"] = header
        yield request

    def _build_authorization(self, request: httpx.Request, token: str) -> str:
        """Return the Authorization header, or an empty string to send none. Raises ReceiverHasNoToken."""
        receiver = request.headers.get(TARGET_HEADER)
        if receiver is None:
            return f"Bearer {token}" if _get_url_origin(request.url) in self._voters else ""
        # The URL decides nothing here, because a follower can advertise any URL, including a path on a voter.
        state = self._read_state()
        if state is None:
            return ""
        if any(voter.node == receiver for voter in state.voters.voters):
            return f"Bearer {token}"
        receiver_token = find_valid_node_token(state, receiver)
        if receiver_token is None:
            # A revoked node stays listed until it is dead, and would receive copies of new files until then.
            raise ReceiverHasNoToken(f"node {receiver} has no valid token", request=request)
        if self._own_token is None:
            return ""
        batch = request.headers.get(BATCH_HEADER, "")
        if not state.cluster.supports(NODE_KEYS):
            return build_proof_header(self._node_id, hash_secret(token), request.method, request.url.path, batch)
        signed_request = SignedRequest(
            sender=self._node_id,
            receiver=receiver,
            receiver_token_sha256=receiver_token.sha256,
            method=request.method,
            path=request.url.path,
            query=request.url.query.decode("latin-1"),
            batch=batch,
        )
        return _derive_key(token).sign_request(signed_request)

    def _parse_url_origins(self, urls: Iterable[str]) -> frozenset[tuple[str, str, int]]:
        return frozenset(_get_url_origin(httpx.URL(url), tls=self._requires_tls) for url in urls)

    async def keep_token_valid(self, replica: Replica) -> None:
        """Keep this node's token, its public key and its list of voters up to date, until cancelled."""
        while True:
            is_complete = await self.register_credentials(replica)
            await asyncio.sleep(TOKEN_CHECK_INTERVAL_S if is_complete else TOKEN_RETRY_INTERVAL_S)

    async def register_credentials(self, replica: Replica) -> bool:
        """Return whether the cluster has this node's token and public key, and propose the missing one if not."""
        self._read_state = replica.live_state
        state = replica.live_state()
        if state is None or not replica.status().ready:
            return False
        self._voters |= self._parse_url_origins(voter_urls_from_state(state).values())
        return await self._register_token(replica, state) and await self._register_key(replica, state)

    async def _register_token(self, replica: Replica, state: State) -> bool:
        if self._configured_token is None:
            return True  # The node obtained its token with a join token.
        named_token = state.index.tokens.get(hash_secret(self._configured_token))
        self.owner = named_token.name if named_token is not None else ""
        if self.owner and not self._allows_named_token(self.owner):
            return False
        node_token = state.tokens.get(node_token_name(self._node_id))
        if node_token is not None and node_token.sha256 == hash_secret(self._pending_secret):
            if not node_token.ended:
                self._own_token = self._pending_secret
                return True
            # The token was revoked or has expired. The configured token authorizes this node to create a new one.
            self._own_token, self._pending_secret = None, generate_secret()
        commands: list[Command] = []
        if node_token is not None and not node_token.ended:
            commands.append(RevokeToken(node_token.name, "its node was started anew"))
        name = node_token_name(self._node_id)
        commands.append(CreateToken(name, Scope.NODE, hash_secret(self._pending_secret), self._node_id))
        await _propose_and_log_failure(replica, commands)
        return False

    async def _register_key(self, replica: Replica, state: State) -> bool:
        node_token = find_valid_node_token(state, self._node_id)
        if self._own_token is None or node_token is None or not state.cluster.supports(NODE_KEYS):
            return False
        public_key = _derive_key(self._own_token).public_key
        if node_token.public_key == public_key:
            return True
        if node_token.sha256 == hash_secret(self._own_token):
            await _propose_and_log_failure(replica, [SetNodeKey(self._node_id, public_key)])
        return False


_derive_key = lru_cache(maxsize=1)(NodeKey)


async def _propose_and_log_failure(replica: Replica, commands: Iterable[Command]) -> None:
    try:
        proposed = await replica.propose([encode_command(command) for command in commands])
    except ReplicaError as error:
        log.info("event=own_token_waits reason=%s", error)
        return
    for result in proposed.results:
        if isinstance(result, Rejected):
            log.warning("event=own_token_refused reason=%s", result.detail)


def _get_url_origin(url: httpx.URL, *, tls: bool = False) -> tuple[str, str, int]:
    """Return the URL's scheme, host and port. If `tls` is true, the scheme is always https."""
    scheme = "https" if tls else url.scheme
    default_port = 443 if url.scheme == "https" else 80
    return scheme, url.host, url.port or default_port


def read_own_token(data_dir: Path) -> str | None:
    """Return the token that this node obtained with a join token, or None. Raises OSError."""
    return _read_secret(data_dir / FILE)


def _read_secret(path: Path) -> str | None:
    try:
        return path.read_text(encoding="ascii").strip() or None
    except FileNotFoundError:
        return None


async def join_cluster(
    http: httpx.AsyncClient,
    voters: Mapping[str, str],
    node_id: str,
    token: str,
    data_dir: Path,
    is_shutting_down: Callable[[], bool],
    waits: Callable[[str], None] = lambda reason: None,
) -> str | None:
    """Exchange a join token for this node's own token, store it in the data directory, and return it.

    Unavailable voters are retried indefinitely, and `waits` is called with the reason for each failure. Return None if
    the node shuts down first. If the node already has a token that a voter accepts, return that token.
    Raises JoinRefused and OSError.
    """
    stored_token = read_own_token(data_dir)
    pending_path = data_dir / f"{FILE}.draft"
    # Write the secret to disk before sending its hash, so that a retry after a crash sends the same request.
    secret = _read_or_create_secret(pending_path)
    body = msgspec.json.encode(Joining(node_id, hash_secret(secret)))
    headers = httpx.Headers({"authorization": f"Bearer {token}", "content-type": "application/json"}, encoding="utf-8")
    pauses = Backoff(JOIN_PAUSE_S, MAX_JOIN_PAUSE_S).retry_delays(random.Random())
    logged_reasons: set[str] = set()

    def report_failure(voter: str, reason: str, message: str) -> None:
        """Pass a failure to `waits`. Log each distinct reason once, because it recurs for every voter and retry."""
        if reason not in logged_reasons:
            logged_reasons.add(reason)
            log.info("event=join_waits voter=%s reason=%s", voter, message)
        waits(message)

    while not is_shutting_down():
        refusals: list[str] = []
        for voter, url in voters.items():
            try:
                if stored_token is not None and await _is_token_accepted_by_voter(http, url, stored_token):
                    pending_path.unlink()
                    return stored_token
                response = await http.post(
                    url + Joining.route.path, content=body, headers=headers, timeout=JOIN_TIMEOUT_S
                )
            except httpx.HTTPError as error:
                report_failure(voter, safe_error_text(error), f"voter {voter} is unreachable ({describe_error(error)})")
                continue
            problem = parse_error_response(response.status_code, response.content)
            # `ineligible` means that an ephemeral predecessor with this ID is not dead yet.
            is_final = problem.code == "token_over" or (
                response.status_code in (400, 403, 409) and problem.code != Code.INELIGIBLE
            )
            # An earlier request may have succeeded with its response lost, and the join token may have expired since.
            if response.status_code == 200 or (is_final and await _is_token_accepted_by_voter(http, url, secret)):
                pending_path.rename(data_dir / FILE)
                log.info("event=joined_with_token voter=%s", voter)
                return secret
            report_failure(voter, problem.code, describe_voter_error(voter, response.status_code, problem))
            if is_final:
                pending_path.unlink()
                raise JoinRefused(f"voter {voter} rejected the join request of {node_id}: {problem.detail}")
            if response.status_code == 401:
                refusals.append(problem.detail)
        if len(refusals) == len(voters):
            # Fail only if all voters reject the token, because a single voter may not have applied a new token yet.
            raise JoinRefused(
                f"all voters rejected the join request of {node_id}: {refusals[0]}; create a join token with"
                " `ringrift-node cluster tokens add NAME --scope join`"
            )
        await asyncio.sleep(next(pauses))
    return None


async def _is_token_accepted_by_voter(http: httpx.AsyncClient, url: str, secret: str) -> bool:
    """Return whether the voter at `url` accepts `secret` as a token."""
    try:
        response = await http.get(f"{url}/peers", headers={"authorization": f"Bearer {secret}"}, timeout=JOIN_TIMEOUT_S)
    except httpx.HTTPError:
        return False
    return response.status_code == httpx.codes.OK


def _read_or_create_secret(path: Path) -> str:
    """Return the secret in the file, or generate one and write it with mode 600. Raises OSError."""
    if existing := _read_secret(path):
        return existing
    secret = generate_secret()
    write_atomically(path, f"{secret}\n".encode(), mode=0o600)
    return secret

"""The API token with which this node authenticates at other nodes; it allows what an agent does and no more.

    the configured token      used until the node has a token of its own
    `node:ID` in the log      created at each start of a node that has the configured token
    <data-dir>/node-token     received once in exchange for a join token

Tokens are sent to voters only. Other nodes, from which files are fetched, get a proof (see `authorizer`).
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
from collections.abc import Callable, Generator, Iterable, Mapping
from pathlib import Path

import httpx
import msgspec

from executors.backoff import Backoff
from executors.storage.durable_files import sync_descriptor
from ringrift_cluster.api.authorizer import proof
from ringrift_cluster.client.errors import problem_of
from ringrift_cluster.config.members import OWN_TOKEN_FILE as FILE
from ringrift_cluster.config.members import urls_in_log
from ringrift_cluster.connections.voters import describe_refusal
from ringrift_cluster.protocol.http_errors import describe_error, text_of
from ringrift_cluster.protocol.tokens import Joining
from ringrift_cluster.security.secret_text import fresh_secret, hash_of
from statemachine.cluster.tokens import node_token_name
from statemachine.commands import encode_command
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.errors import Rejected
from statemachine.replica import Replica, ReplicaError
from statemachine.types import Scope

log = logging.getLogger("ringrift.credentials")

#: how often a node checks that its token is still valid
CHECK_S = 15.0
RETRY_S = 0.5
JOIN_TIMEOUT_S = 5.0
#: between rounds over all voters, the first pause and the longest
JOIN_PAUSE_S, LONGEST_PAUSE_S = 2.0, 15.0


class JoinRefused(Exception):  # noqa: N818 - an answer
    """The cluster does not let this node in; the text says why."""


class NodeAuth(httpx.Auth):
    """Adds this node's authorization to its requests. `voters` are the base URLs to which tokens are sent.

    With `requires_tls` no token is sent in plain text, not even a caller's, since nodes state their own addresses.
    `may_borrow` says whether the node may go on when its configured token is one that was made for somebody.
    """

    def __init__(
        self,
        node_id: str,
        root: str | None,
        own: str | None,
        voters: Iterable[str],
        *,
        requires_tls: bool = False,
        may_borrow: Callable[[str], bool] = lambda owner: True,
    ) -> None:
        self._may_borrow = may_borrow
        self._requires_tls = requires_tls
        self._node_id = node_id
        self._root = root
        self._own = own
        self._fresh = fresh_secret()
        self._voters = self._origins(voters)
        #: the name of the configured token, when it is one that was made for somebody and not the cluster's root token
        self.owner = ""

    @property
    def joined(self) -> bool:
        """Whether the node has no configured token, only one that it got for a join token."""
        return self._root is None and self._own is not None

    def take(self, own: str) -> None:
        """Use this token from now on."""
        self._own = own

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        if self._requires_tls and (self._own or self._root):
            # A node may still be known by its old address. Without a token it would refuse the request anyway, and
            # while a cluster moves to TLS it accepts both.
            request.url = request.url.copy_with(scheme="https")
        if self._requires_tls and request.url.scheme != "https":
            request.headers.pop("authorization", None)
        elif "authorization" not in request.headers:
            trusted = _origin(request.url) in self._voters
            if trusted and (token := self._own or self._root):
                request.headers["authorization"] = f"Bearer {token}"
            elif self._own:
                request.headers["authorization"] = proof(self._node_id, hash_of(self._own), request.url.path)
        yield request

    def _origins(self, urls: Iterable[str]) -> frozenset[tuple[str, str, int]]:
        return frozenset(_origin(httpx.URL(url), tls=self._requires_tls) for url in urls)

    async def keep(self, replica: Replica) -> None:
        """Keep this node's token valid and its list of voters up to date, for ever."""
        while True:
            valid = await self._ensure_token(replica)
            await asyncio.sleep(CHECK_S if valid else RETRY_S)

    async def _ensure_token(self, replica: Replica) -> bool:
        """Create this node's token in the log unless it is there; whether it is. A joined node has one already."""
        state = replica.live_state()
        if state is None or not replica.status().ready:
            return False
        self._voters |= self._origins(urls_in_log(state).values())
        if self._root is None:
            return True
        made = state.index.tokens.get(hash_of(self._root))
        self.owner = made.name if made is not None else ""
        if self.owner and not self._may_borrow(self.owner):
            return False
        row = state.tokens.get(node_token_name(self._node_id))
        if row is not None and row.sha256 == hash_of(self._fresh):
            if not row.ended:
                self._own = self._fresh
                return True
            # It was revoked or expired. This node has the configured token, so it may create another.
            self._own, self._fresh = None, fresh_secret()
        commands: list[CreateToken | RevokeToken] = []
        if row is not None and not row.ended:
            commands.append(RevokeToken(row.name, "its node was started anew"))
        name = node_token_name(self._node_id)
        commands.append(CreateToken(name, Scope.NODE, hash_of(self._fresh), self._node_id))
        try:
            proposed = await replica.propose([encode_command(command) for command in commands])
        except ReplicaError as error:
            log.info("event=own_token_waits reason=%s", error)
            return False
        for result in proposed.results:
            if isinstance(result, Rejected):
                log.warning("event=own_token_refused reason=%s", result.detail)
        return False


def _origin(url: httpx.URL, *, tls: bool = False) -> tuple[str, str, int]:
    """Scheme, host and port; with `tls` those of the same place under TLS."""
    return "https" if tls else url.scheme, url.host, url.port or (443 if url.scheme == "https" else 80)


def read_own_token(data_dir: Path) -> str | None:
    """The token that this node got for a join token. Raises OSError."""
    try:
        return (data_dir / FILE).read_text(encoding="ascii").strip() or None
    except FileNotFoundError:
        return None


async def join_cluster(
    http: httpx.AsyncClient,
    voters: Mapping[str, str],
    node_id: str,
    token: str,
    data_dir: Path,
    leaving: Callable[[], bool],
    waits: Callable[[str], None] = lambda reason: None,
) -> str | None:
    """Exchange a join token for this node's own, which is stored in the data directory; None when the node shuts down.

    Voters that cannot answer are asked again for ever; `waits` gets the reasons. Raises JoinRefused, OSError.
    """
    draft = data_dir / f"{FILE}.draft"
    # The secret is on disk before it is sent, so that a repeat after a crash is the same request.
    secret = _read_or_create(draft)
    body = msgspec.json.encode(Joining(node_id, hash_of(secret)))
    headers = httpx.Headers({"authorization": f"Bearer {token}", "content-type": "application/json"}, encoding="utf-8")
    pauses = Backoff(JOIN_PAUSE_S, LONGEST_PAUSE_S).pauses(random.Random())
    told: set[str] = set()

    def tell(voter: str, reason: str, sentence: str) -> None:
        """Log each reason once, although each voter may have it, and for ever."""
        if reason not in told:
            told.add(reason)
            log.info("event=join_waits voter=%s reason=%s", voter, sentence)
        waits(sentence)

    while not leaving():
        refusals: list[str] = []
        for voter, url in voters.items():
            try:
                answer = await http.post(f"{url}/tokens/join", content=body, headers=headers, timeout=JOIN_TIMEOUT_S)
            except httpx.HTTPError as error:
                tell(voter, text_of(error), f"voter {voter} does not answer ({describe_error(error)})")
                continue
            problem = problem_of(answer.status_code, answer.content)
            is_final = answer.status_code in (400, 403, 409) or problem.code == "token_over"
            # An earlier request may have been applied and its answer lost, and the join token have expired since.
            if answer.status_code == 200 or (is_final and await _is_valid_token(http, url, secret)):
                draft.rename(data_dir / FILE)
                log.info("event=joined_with_token voter=%s", voter)
                return secret
            tell(voter, problem.code, describe_refusal(voter, answer.status_code, problem))
            if is_final:
                draft.unlink()
                raise JoinRefused(f"voter {voter} does not let {node_id} in: {problem.detail}")
            if answer.status_code == 401:
                refusals.append(problem.detail)
        if len(refusals) == len(voters):
            # A single voter may not have applied a new token yet.
            raise JoinRefused(
                f"no voter lets {node_id} in: {refusals[0]}; `ringrift-node token create NAME --scope join` makes"
                " a join token"
            )
        await asyncio.sleep(next(pauses))
    return None


async def _is_valid_token(http: httpx.AsyncClient, url: str, secret: str) -> bool:
    """Whether a voter accepts the secret as a token."""
    try:
        answer = await http.get(f"{url}/peers", headers={"authorization": f"Bearer {secret}"}, timeout=JOIN_TIMEOUT_S)
    except httpx.HTTPError:
        return False
    return answer.status_code == httpx.codes.OK


def _read_or_create(path: Path) -> str:
    """The secret in the file, or a new one written to it with mode 600. Raises OSError."""
    try:
        if found := path.read_text(encoding="ascii").strip():
            return found
    except FileNotFoundError:
        pass
    secret = fresh_secret()
    path.unlink(missing_ok=True)
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="ascii") as file:
        file.write(f"{secret}\n")
        file.flush()
        sync_descriptor(file.fileno())
    return secret

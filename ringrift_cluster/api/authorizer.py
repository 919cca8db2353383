"""Authenticates requests and authorizes commands by the API tokens in the applied state.

    bearer token -- sha256 --> row of the table `tokens` -- its scope --> what the route asks for

The table is keyed by the hash of the secret, so the time of a look-up reveals nothing about secrets; the configured
token is compared in constant time.

Nodes fetch files from each other with a proof in place of a token, since the other node may not be trusted: an HMAC of
the path under the hash of their secret, valid for that path only.
"""

from __future__ import annotations

import hashlib
import hmac
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec import Struct, structs

from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from ringrift_cluster.relay.protocol import RelayedCaller
from statemachine.cluster.tokens import GRANTS, ROOT, node_token_name
from statemachine.commands import Command, Once, Signed
from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    DoubtHolder,
    DropHolder,
    RegisterArtifact,
    ReleaseHolder,
)
from statemachine.commands.cluster import RecordAct
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    ReleaseJob,
    RenewJobs,
    ReportCheckpointProblem,
    ReportJob,
    RestartJob,
    SaveCheckpoint,
    StopJob,
)
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import ReproduceModel
from statemachine.commands.orphans import ReportOrphans
from statemachine.commands.peers import DrainGpu, JoinPeer, LeavePeer, RecordHeartbeats, VouchForPeer
from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordMeeting, StartPlan
from statemachine.commands.searches import EndSearch, StartSearch, TellCandidate
from statemachine.commands.tokens import RedeemToken
from statemachine.commands.work import AddWork, AddWork2, CancelWork, ClaimWork, RetryWork
from statemachine.replica import Replica
from statemachine.schema.artifacts import STORE
from statemachine.schema.tokens import Token
from statemachine.state import State
from statemachine.types import Scope

log = logging.getLogger("ringrift.locks")

#: a node without a configured token accepts no tokens after this long without a leader: they may be revoked
MAX_SILENCE_MS = 3_600_000
#: each refusal is counted, and at most one logged in this time
LOG_EVERY_S = 1.0


@dataclass(frozen=True, slots=True)
class Caller:
    """The token that a request carries. `peer`, if any, is the only node for which it may report."""

    name: str
    scope: Scope
    peer: str = ""


#: routes that accept a proof. The node that receives one could replay it, and would gain nothing: it has the file
#: itself, or is the node that is to start a log; and anybody can probe an address.
PROOF_ROUTES = frozenset({"GET /artifacts/{digest}", "GET /probes/{peer_id}", "POST /raft/learn"})
PROOF = "Proof"

#: the caller where no token is required
ANONYMOUS = Caller("", Scope.ADMIN)
_ROOT = Caller(ROOT, Scope.ADMIN)


class IncomingRequest(Protocol):
    """The parts of a request that authentication reads."""

    @property
    def headers(self) -> Mapping[bytes, bytes]: ...

    @property
    def scope(self) -> Mapping[str, Any]: ...


def proof(node_id: str, sha256: str, path: str) -> str:
    """The authorization with which a node reads `path` of another node; `sha256` is of its secret, in hex."""
    mac = hmac.digest(bytes.fromhex(sha256), f"ringrift read {node_id} {path}".encode(), hashlib.sha256)
    return f"{PROOF} {node_id} {mac.hex()}"


def _expire(row: Token, state: State, silence_ms: int) -> Token:
    """The row, marked expired when its time is over, also before the log says so or while there is no leader."""
    if not row.ended and 0 < row.expires_at_ms <= state.now_ms + silence_ms:
        return structs.replace(row, ended="expired")
    return row


class Authorizer:
    """Checks the tokens of requests to one node. `root` is the configured token, which some followers do not have."""

    def __init__(self, root: str | None, replica: Replica, monotonic_s: Callable[[], float]) -> None:
        self._root = root.encode() if root else None
        self._replica = replica
        self._monotonic_s = monotonic_s
        self._began_s = monotonic_s()
        self._logged_s = -LOG_EVERY_S
        self._unlogged = 0
        #: refusals by their reason
        self.refused: Counter[str] = Counter()

    def authenticate(self, request: IncomingRequest, needed: Scope, route: str) -> Caller:
        """The caller, if its token has the scope `needed`. Raises Problem: unauthorized, token_over, forbidden."""
        scheme, _, given = request.headers.get(b"authorization", b"").partition(b" ")
        given = given.strip()
        row: Token | None
        if (vouched := request.scope.get(RELAYED_CALLER)) is not None:
            row = self._by_voter(request, vouched, route)
        elif scheme.lower() == b"proof" and route in PROOF_ROUTES:
            row = self._by_proof(request, given, route)
        else:
            row = self._by_token(request, scheme, given, route)
        if row is None:
            return _ROOT
        if row.ended:
            raise self._refusal(request, route, "over", "token_over", f"token {row.name!r} is over: {row.ended}")
        if needed not in GRANTS[row.scope]:
            sentence = f"token {row.name!r} has the scope {row.scope}, this needs {needed}"
            raise self._refusal(request, route, "scope", "forbidden", sentence)
        return Caller(row.name, row.scope, row.peer)

    def _by_token(self, request: IncomingRequest, scheme: bytes, given: bytes, route: str) -> Token | None:
        """The row of the token that was sent, None for the configured one."""
        if scheme.lower() != b"bearer" or not given:
            raise self._refusal(
                request, route, "missing", "unauthorized", "send a token as `Authorization: Bearer TOKEN`"
            )
        if self._root is not None and hmac.compare_digest(given, self._root):
            # A node may have been given somebody's token as its own. It is good for what it was made for, no more.
            state = self._replica.live_state()
            known = state is not None and hashlib.sha256(given).hexdigest() in state.index.tokens
            return self._find(given) if known else None
        row = self._find(given)
        if row is None:
            raise self._unknown(request, route, "no such token is known here")
        return row

    def _by_voter(self, request: IncomingRequest, caller: RelayedCaller, route: str) -> Token | None:
        """The row of the caller for whom a voter forwards a request: as known here, else as the voter states it."""
        if not caller.name:
            raise self._refusal(request, route, "missing", "unauthorized", "the voter does not say whose request it is")
        if caller.name == ROOT:
            return None
        state = self._ready()
        row = state.tokens.get(caller.name)
        if row is None:
            return Token(caller.name, caller.scope, sha256="", created_at_ms=0, peer=caller.peer)
        return _expire(row, state, self._silence_ms())

    def _by_proof(self, request: IncomingRequest, given: bytes, route: str) -> Token:
        """The row of the token that the sender proves to have."""
        node = given.partition(b" ")[0].decode("ascii", "replace")
        state = self._ready()
        row = state.tokens.get(node_token_name(node))
        shown = f"{PROOF} ".encode() + given
        if row is None or not hmac.compare_digest(shown, proof(node, row.sha256, request.scope["path"]).encode()):
            raise self._unknown(request, route, "the proof is of no node's token known here")
        return _expire(row, state, self._silence_ms())

    def _find(self, given: bytes) -> Token | None:
        state = self._ready()
        row = state.index.tokens.get(hashlib.sha256(given).hexdigest())
        return _expire(row, state, self._silence_ms()) if row is not None else None

    def _unknown(self, request: IncomingRequest, route: str, sentence: str) -> Problem:
        """A voter that starts has the state of its last snapshot, and the token may be newer than that."""
        if not self._replica.status().ready:
            return Problem("not_ready", f"{sentence}, and this node has not caught up; ask again in a moment")
        return self._refusal(request, route, "unknown", "unauthorized", sentence)

    def _ready(self) -> State:
        state = self._replica.live_state()
        if state is None:
            why = self._replica.status().trouble or "ask again in a moment"
            raise Problem("not_ready", f"this node has not got the cluster's state yet: {why}")
        if self._root is None and self._silence_ms() > MAX_SILENCE_MS:
            raise Problem(
                "not_ready",
                "this node has heard of no leader for over an hour, so it cannot know which tokens are still good; "
                "ask a voter, or look at this node's log on its machine",
            )
        return state

    def _silence_ms(self) -> int:
        """Time without a leader, counted from the start of this process at the earliest."""
        return min(self._replica.status().contact_age_ms, int((self._monotonic_s() - self._began_s) * 1000))

    def _refusal(self, request: IncomingRequest, route: str, reason: str, code: str, sentence: str) -> Problem:
        self.refused[reason] += 1
        now = self._monotonic_s()
        if now - self._logged_s >= LOG_EVERY_S:
            client = request.scope.get("client") or ("?",)
            log.warning(
                "event=request_refused reason=%s client=%s route=%s detail=%s unlogged=%d",
                reason,
                client[0],
                route,
                sentence,
                self._unlogged,
            )
            self._logged_s, self._unlogged = now, 0
        else:
            self._unlogged += 1
        return Problem(code, sentence)

    def authorize_command(self, caller: Caller, command: Command) -> Command:
        """The command as it may be proposed for its caller; those of operators are signed with the token's name.

        Raises Problem `forbidden` when the token lacks the scope, or belongs to another node than the command names.
        """
        if not caller.name:
            return command
        inner = command.command if isinstance(command, Signed) else command
        effect = inner.command if isinstance(inner, Once) else inner
        kind = str(effect.__struct_config__.tag)
        needed = REQUIRED_SCOPE.get(type(effect), Scope.ADMIN)
        if needed not in GRANTS[caller.scope]:
            raise self._forbidden(f"token {caller.name!r} has the scope {caller.scope}, {kind} needs {needed}")
        if isinstance(command, Signed) and command.by != caller.name:
            raise self._forbidden(f"token {caller.name!r} cannot sign for {command.by!r}")
        if isinstance(effect, RecordAct) and effect.by != caller.name:
            raise self._forbidden(f"token {caller.name!r} cannot record an act of {effect.by!r}")
        if isinstance(effect, RedeemToken) and caller.scope is Scope.JOIN and effect.join != caller.name:
            raise self._forbidden(f"token {caller.name!r} cannot be spent as {effect.join!r}")
        if caller.peer:
            for peer in self._nodes_of(effect, caller.peer):
                if peer != caller.peer and not self._is_gateway(caller.peer, peer):
                    raise self._forbidden(f"token {caller.name!r} speaks for {caller.peer!r}, not for {peer!r}")
        # Nodes drain their own GPUs; any other caller who does is an operator.
        operates = needed is Scope.ADMIN or (isinstance(effect, DrainGpu) and not caller.peer)
        if operates and not isinstance(command, Signed):
            return Signed(caller.name, command)
        return command

    def _forbidden(self, sentence: str) -> Problem:
        self.refused["forbidden"] += 1
        return Problem("forbidden", sentence)

    def _nodes_of(self, effect: Struct, node: str) -> Iterable[str]:
        """The nodes for which a command reports: those that it names, or that run the jobs which it names.

        Any node with access to an object store reports what that holds.
        """
        match effect:
            case RecordHeartbeats(beats=beats):
                return [beat.peer for beat in beats]
            case RenewJobs(jobs=held):
                return self._runners(one.job for one in held)
            case AddHolder(peer=store) | DropHolder(peer=store) if store.startswith(STORE):
                return () if self._has_access(node, store) else (store,)
        # `peer` is another node where a command says who reports.
        named = getattr(effect, "by", "") or getattr(effect, "peer", "")
        return [named] if named else self._runners([getattr(effect, "job", "")])

    def _is_gateway(self, gateway: str, host: str) -> bool:
        """Whether a node runs the agent of a host that is reached over SSH."""
        state = self._replica.live_state()
        setting = state.host(host) if state is not None else None
        return setting is not None and setting.gateway == gateway

    def _has_access(self, peer: str, store: str) -> bool:
        state = self._replica.live_state()
        return state is not None and peer in state.index.store_nodes.get(store, ())

    def _runners(self, jobs: Iterable[str]) -> list[str]:
        """The nodes that run these jobs. An unknown job is left to the state machine, which checks its fence."""
        state = self._replica.live_state()
        rows = (state.jobs.get(job) for job in jobs) if state is not None else ()
        return [row.peer for row in rows if row is not None]


#: the scope that a token needs to propose a command; all others are for administrators
REQUIRED_SCOPE: dict[type[Struct], Scope] = {
    **dict.fromkeys(
        (
            JoinPeer,
            LeavePeer,
            RecordHeartbeats,
            VouchForPeer,
            ClaimWork,
            ReportJob,
            RenewJobs,
            CompleteJob,
            FailJob,
            ReleaseJob,
            SaveCheckpoint,
            ReportCheckpointProblem,
            RestartJob,
            AddHolder,
            DropHolder,
            ReleaseHolder,
            DoubtHolder,
            ReportOrphans,
            RegisterArtifact,
            AddGames,
            DrainGpu,
        ),
        Scope.NODE,
    ),
    **dict.fromkeys(
        (
            AddWork,
            AddWork2,
            CancelWork,
            RetryWork,
            StopJob,
            RecordMatch,
            ReproduceModel,
            StartGauntlet,
            StartPlan,
            RecordMeeting,
            ForfeitMatch,
            EndPlan,
            StartSearch,
            TellCandidate,
            EndSearch,
        ),
        Scope.SUBMIT,
    ),
    RedeemToken: Scope.JOIN,
}

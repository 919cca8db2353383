"""The API's errors: their codes, HTTP statuses and titles, and the problem document (RFC 9457) that reports them.

The codes consist of the state machine's codes (`statemachine.errors.Code`), one code per `ReplicaError`, and the
HTTP-specific codes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import msgspec
from msgspec import Struct

from statemachine import replica
from statemachine.errors import UNDECODABLE, Code, Refused

MEDIA_TYPE = "application/problem+json"


@dataclass(frozen=True, slots=True)
class ErrorKind:
    """The HTTP status, title and retry behavior of one error code."""

    status: int
    title: str
    retry_after_s: int | None = None
    #: The replica exception that maps to this code, if any.
    error: type[replica.ReplicaError] | None = None
    #: True if the node did not act on the request and another node may be able to serve it.
    ask_another: bool = False


ERROR_KINDS: dict[str, ErrorKind] = {
    # Rejections by the state machine.
    Code.NOT_FOUND: ErrorKind(404, "Not found"),
    Code.CONFLICT: ErrorKind(409, "Conflict with an existing resource"),
    Code.STALE_FENCE: ErrorKind(409, "The job was reassigned; this report is outdated"),
    Code.STALE_INCARNATION: ErrorKind(409, "A newer process of this node has replaced this one"),
    Code.ILLEGAL_TRANSITION: ErrorKind(409, "Not allowed in the current state"),
    Code.INVALID: ErrorKind(400, "The request is not valid"),
    Code.LIMIT: ErrorKind(429, "A limit was reached", 5),
    Code.EXPIRED: ErrorKind(410, "The request has expired"),
    Code.PAUSED: ErrorKind(423, "The cluster is paused"),
    Code.INELIGIBLE: ErrorKind(409, "The node is not currently eligible for this work"),
    Code.EVIDENCE: ErrorKind(412, "The evidence is not sufficient"),
    Code.INTERNAL: ErrorKind(500, "The state machine failed to apply the command"),
    # Errors of the replica.
    "no_leader": ErrorKind(503, "No leader can be reached; nothing was changed", 1, replica.NoLeader, ask_another=True),
    "busy": ErrorKind(429, "Too many requests are in progress; nothing was changed", 1, replica.Busy),
    "too_large": ErrorKind(413, "The request is too large", None, replica.TooLarge),
    "outcome_unknown": ErrorKind(
        504, "The request may or may not have taken effect; retry it with the same ID", None, replica.OutcomeUnknown
    ),
    "stale": ErrorKind(503, "This node's state is not recent enough for this read", 1, replica.Stale, ask_another=True),
    "change_refused": ErrorKind(409, "The change of voters was rejected", None, replica.ChangeRefused),
    "read_only": ErrorKind(503, "This node is read-only", None, replica.ReadOnly, ask_another=True),
    "halted": ErrorKind(503, "This node has stopped", None, replica.Halted, ask_another=True),
    # Reasons that the replication stream cannot resume from a follower's position.
    "other_cluster": ErrorKind(409, "This node belongs to another cluster"),
    "other_history": ErrorKind(409, "The Raft log on this node has a different history; fetch a snapshot"),
    "fell_out": ErrorKind(409, "The entries after this position are no longer retained; fetch a snapshot"),
    # Errors of the HTTP API.
    "unauthorized": ErrorKind(401, "A valid token is required"),
    "token_over": ErrorKind(401, "The token is revoked or expired"),
    "forbidden": ErrorKind(403, "The token does not permit this request"),
    "other_site": ErrorKind(403, "The request was rejected as a possible cross-site request"),
    "other_user": ErrorKind(403, "A node without a token admits only its own Unix user and root"),
    "method_not_allowed": ErrorKind(405, "Method not allowed"),
    "gone": ErrorKind(410, "This path was removed"),
    "digest_mismatch": ErrorKind(422, "The content does not match its sha256"),
    "saturated": ErrorKind(503, "Too many downloads on this node", 1),
    "not_shown": ErrorKind(422, "The game cannot be shown"),
    "not_played": ErrorKind(422, "Interactive play against this model is not possible"),
    "bad_move": ErrorKind(422, "The move is illegal; nothing was changed"),
    "no_room": ErrorKind(507, "The artifact store is out of space"),
    "out_of_step": ErrorKind(409, "The chunk does not start at the upload's current offset"),
    "uri_too_long": ErrorKind(414, "The path and query are too long"),
    "request_timeout": ErrorKind(408, "The request was not received in time"),
    "range_not_satisfiable": ErrorKind(416, "The requested range is outside the file"),
    "headers_too_large": ErrorKind(431, "The headers are too large"),
    "too_many_streams": ErrorKind(429, "Too many streams are open on this node", 5, ask_another=True),
    "too_many_waits": ErrorKind(429, "Too many blocking reads on this node", 2, ask_another=True),
    "unreachable": ErrorKind(502, "The target node is not responding", 2),
    "no_channel": ErrorKind(502, "The node has no tunnel to this voter", 1, ask_another=True),
    "not_ready": ErrorKind(503, "This node is not ready", 1, ask_another=True),
    "unexpected": ErrorKind(500, "Internal error"),
}

REPLICA_CODES = {kind.error: code for code, kind in ERROR_KINDS.items() if kind.error is not None}


class LeaderHint(Struct, frozen=True):
    """The Raft leader that the responding node knows, to which the client can send the request instead."""

    node_id: str = ""
    #: The leader's HTTP address, if known.
    address: str | None = None


class ProblemDocument(Struct, frozen=True, omit_defaults=True):
    """An error response (RFC 9457). `code` is a stable, machine-readable identifier, and `detail` is human-readable."""

    code: str = ""
    detail: str = ""
    #: The HTTP status code.
    status: int = 0
    #: A short description of the error code.
    title: str = ""
    #: A link to the description of the error code.
    type: str = "about:blank"
    instance: str = ""
    leader: LeaderHint | None = None
    #: With the code `token_over`, the cause: `node_expired`, `node_left`, `node_not_registered` or `other`.
    token_end: str = ""


_decode = msgspec.json.Decoder(ProblemDocument).decode


def decode_problem_document(body: bytes) -> ProblemDocument:
    """Decode a problem document. If the body is not one, return a document with an empty code."""
    try:
        return _decode(body)
    except UNDECODABLE:
        return ProblemDocument()


class Problem(Exception):  # noqa: N818 - it represents an error response
    """An error that a route raises to respond with `code`.

    `detail` states what failed and what to do. `headers` are added to the response.
    """

    def __init__(self, code: str, detail: str, headers: Mapping[str, str] = {}, *, token_end: str = "") -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
        self.headers = headers
        self.token_end = token_end


class ClientDisconnected(Exception):  # noqa: N818 - a normal condition that is not reported
    """The client disconnected before it had sent the whole request body."""


class StreamInterrupted(Exception):  # noqa: N818 - the client sees only a closed connection
    """A streaming response was interrupted, and must not appear complete to the client."""


def convert_error_to_problem(error: Problem | Refused | replica.ReplicaError) -> Problem:
    """Convert a state machine rejection or a replica error to a Problem."""
    if isinstance(error, Problem):
        return error
    if isinstance(error, Refused):
        return Problem(error.code, error.detail)
    code = REPLICA_CODES.get(type(error), "unexpected")
    return Problem(code, str(error) or ERROR_KINDS[code].title)


def build_problem_headers(problem: Problem) -> dict[str, str]:
    """Return the response headers for a Problem, including those that RFC 9110 specifies for its status."""
    kind = ERROR_KINDS[problem.code]
    headers = dict(problem.headers)
    if kind.retry_after_s is not None:
        headers["retry-after"] = str(kind.retry_after_s)
    if kind.status == 401:
        headers["www-authenticate"] = "Bearer"
    return headers


def build_problem_document(problem: Problem, instance: str = "", leader: LeaderHint | None = None) -> ProblemDocument:
    kind = ERROR_KINDS[problem.code]
    return ProblemDocument(
        type=f"/problems/{problem.code}",
        title=kind.title,
        status=kind.status,
        code=problem.code,
        detail=problem.detail,
        instance=instance,
        leader=leader if kind.status in (429, 503, 504) else None,
        token_end=problem.token_end,
    )


def format_feature_level_requirement(needed: int, level: int) -> str:
    """Return the end of an error message, which explains that a feature requires a higher feature level."""
    return (
        f"requires feature level {needed}, but the cluster is at level {level}; when every node runs a release that "
        f"supports it, raise the level with `ringrift-node cluster feature-level {level + 1}`"
    )

"""Client exceptions. Each carries the problem document (the structured error) of the response."""

from __future__ import annotations

from ringrift_cluster.protocol.problems import ProblemDocument, decode_problem_document


class ClientError(Exception):
    """Base class for client errors. `code` is machine-readable, and the message is human-readable."""

    def __init__(self, problem: ProblemDocument) -> None:
        super().__init__(problem.detail or problem.title or problem.code)
        self.problem = problem

    @property
    def code(self) -> str:
        return self.problem.code


class Unreachable(ClientError):  # noqa: N818  # The names describe request outcomes.
    """No node responded. Nothing was changed."""


class OutcomeUnknown(ClientError):  # noqa: N818
    """The write may or may not have been applied. Retry it with the same ID."""


class Unavailable(ClientError):  # noqa: N818
    """The cluster is temporarily unavailable (no leader, overloaded or not ready). Nothing was changed."""


class NotFound(ClientError):  # noqa: N818
    """The requested work item, node or setting does not exist."""


class Conflict(ClientError):  # noqa: N818
    """The write conflicts with the current state: different content, a newer fencing token or another status."""


class Invalid(ClientError):  # noqa: N818
    """The request is not valid."""


class Unauthorized(ClientError):  # noqa: N818
    """The token is missing, unknown, expired or revoked, or does not permit the operation."""


class Refused(ClientError):  # noqa: N818
    """The request was rejected for a reason that no other exception covers. `code` identifies the reason."""


_BY_STATUS: dict[int, type[ClientError]] = {
    400: Invalid,
    401: Unauthorized,
    403: Unauthorized,
    404: NotFound,
    409: Conflict,
    412: Conflict,
    413: Invalid,
    422: Invalid,
    429: Unavailable,
    431: Invalid,
    502: Unavailable,
    503: Unavailable,
    504: OutcomeUnknown,
}


def parse_error_response(status: int, body: bytes) -> ProblemDocument:
    """Parse a response body as a problem document. Return a generic problem if the body is not one."""
    problem = decode_problem_document(body)
    if problem.code:
        return problem
    return ProblemDocument("unexpected", f"the node returned HTTP {status} without an error description", status)


def build_client_error(problem: ProblemDocument) -> ClientError:
    """Return the exception that corresponds to a problem document's HTTP status."""
    return _BY_STATUS.get(problem.status, Refused)(problem)

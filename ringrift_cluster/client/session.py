"""Leader discovery and retry logic, independent of network I/O."""

from __future__ import annotations

import random
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, cast
from urllib.parse import urlsplit

from msgspec import Struct
from msgspec.structs import replace

from executors.backoff import Backoff, parse_retry_after_s
from executors.types import FETCHED_BYTES_HEADER
from ringrift_cluster.client._queries import build_query_params, count_page_rows, merge_pages
from ringrift_cluster.client._steps import (
    EmitValueStep,
    Finish,
    Flow,
    HttpReply,
    Next,
    Open,
    RequestFailure,
    Send,
    Start,
    StartedRequest,
    Step,
    StreamFlow,
    Wait,
)
from ringrift_cluster.client.errors import OutcomeUnknown, Unreachable, build_client_error, parse_error_response
from ringrift_cluster.client.paths import API_PATH_ROOTS
from ringrift_cluster.protocol.base import MAX_PAGE_SIZE, Cursor, Outcome, Page, View
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.voters import Leader
from ringrift_cluster.protocol.wire import FEATURE_LEVEL_HEADER, STALE_HEADER, decode_response, encode_request
from ringrift_cluster.protocol.writes import Write, get_reply_type
from ringrift_cluster.security.secret_text import UnusableSecret, clean_token
from statemachine.errors import UNDECODABLE
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL

# The types of the steps are public under the name of this module.
__all__ = [
    "EmitValueStep",
    "Finish",
    "Flow",
    "HttpReply",
    "Next",
    "Open",
    "RequestFailure",
    "Send",
    "Session",
    "Start",
    "StartedRequest",
    "Step",
    "StreamFlow",
    "Wait",
    "parse_base_url",
]


#: HTTP status codes after which a request is retried.
_RETRYABLE_STATUSES = frozenset({429, 502, 503, 504})
_MAX_PAUSE_S = 2.0
#: A file from behind NAT takes two transfers, and the progress of each starts at 0. The limit ends the wait for a
#: transfer that keeps starting over.
_MAX_TRANSFER_RESTARTS = 3
_BACKOFF = Backoff(0.05, _MAX_PAUSE_S)
#: How long a read waits for the node to apply this session's earlier writes.
_CATCH_UP_S = 5.0
#: How long an unreachable leader is avoided.
_AVOID_LEADER_S = 10.0


class Session:
    """Tracks a client's node addresses, the current leader, and the log index of the client's last write.

    `timeout_s` limits a single request, and `retry_s` limits a call including its retries. `contact_s` replaces
    `retry_s` if every address has been tried and no node has ever responded. Every write carries a request ID, so
    retrying it is safe.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        token: str | None = None,
        timeout_s: float = 10.0,
        retry_s: float = 30.0,
        contact_s: float = 10.0,
        clock: Callable[[], float] = time.monotonic,
        rng: random.Random | None = None,
        new_id: Callable[[], str] = lambda: uuid.uuid4().hex,
    ) -> None:
        address_lists = [addresses] if isinstance(addresses, str) else list(addresses)
        self._addresses = [
            parse_base_url(address)
            for address_list in address_lists
            for address in address_list.split(",")
            if address.strip()
        ]
        if not self._addresses:
            raise ValueError("a client needs at least one address, such as http://127.0.0.1:8770")
        try:
            self._token = clean_token(token) if token else None
        except UnusableSecret as error:
            raise UnusableSecret(f"the token cannot be used: {error}") from error
        self._timeout_s = timeout_s
        self._retry_s = retry_s
        self._contact_s = min(contact_s, retry_s)
        self._has_contact = False
        self._clock = clock
        self._rng = rng or random.Random()
        self.new_id = new_id
        self.leader_url: str | None = None
        #: Whether requests for the leader are sent directly to it. A leader address that this client was not configured
        #: with may be unreachable, and any node can forward such requests.
        self._is_direct = False
        #: Raft log index of this session's last write. Later reads reflect at least this index.
        self.written = 0
        self._avoid_leader_until = 0.0
        #: When the current call started waiting for a response (None if it is not waiting), and the latest error.
        self.waits_since: float | None = None
        self.trouble = ""
        #: The nodes that did not respond to their last request.
        self.silent_urls: set[str] = set()
        #: Called with the node's URL for each response that may be old, because the node has no leader or is behind.
        self.on_stale_read: Callable[[str], None] = lambda url: None

    # Requests

    def get[T](self, path: str, kind: type[T], query: Struct | None = None, **params: object) -> Flow[T]:
        """Read from the node that responded last. The response reflects this session's earlier writes.

        For a list, fetch further pages until the requested limit is reached, because a node may return a short page
        when few records match, and the limit may exceed the size of a page.
        """
        if not isinstance(query, Cursor):
            return (yield from self._fetch_one_page(path, kind, query, params))
        first_query = replace(query, limit=min(query.limit, MAX_PAGE_SIZE))
        result: Any = yield from self._fetch_one_page(path, kind, first_query, params)
        while result.next and (remaining := query.limit - count_page_rows(result)) > 0:
            next_query = replace(query, after=result.next, limit=min(remaining, MAX_PAGE_SIZE))
            result = merge_pages(result, (yield from self._fetch_one_page(path, kind, next_query, params)))
        return cast(T, result)

    def _fetch_one_page[T](
        self, path: str, kind: type[T], query: Struct | None, params: Mapping[str, object]
    ) -> Flow[T]:
        query_params = build_query_params(query, params)
        wait_s = float(getattr(query, "wait", 0.0))
        if isinstance(query, View) and self.written > query.index:
            wait_s = max(wait_s, _CATCH_UP_S)
            query_params |= {"index": str(self.written), "wait": str(wait_s)}
        # Only a page has a limited size. Compressing the many pages of a long list would slow down a local client.
        headers = {} if isinstance(query, Page) else {"accept-encoding": "gzip"}
        response = yield from self.send_request("GET", path, params=query_params, headers=headers, timeout_s=wait_s)
        return _decode_reply(response, kind)

    def get_from_leader[T](self, path: str, kind: type[T]) -> Flow[T]:
        """Send a read request that the leader serves. Other nodes relay it."""
        yield from self._find_leader()
        return _decode_reply((yield from self.send_request("GET", path, at_leader=True)), kind)

    def send[Reply](self, request: Write[Reply], *, request_id: str = "", retry: bool = True) -> Flow[Reply]:
        """Send the request of a write operation to its route."""
        reply_type = get_reply_type(type(request))
        return self.send_write(request.route.path, reply_type, request, request_id=request_id, retry=retry)

    def send_command(self, path: str, body: object) -> Flow[Outcome]:
        """Send a write whose response contains only an Outcome."""
        return self.send_write(path, Outcome, body)

    def send_to_any_node[Reply](
        self, request: Write[Reply], *, retry: bool = True, timeout_s: float = 0.0
    ) -> Flow[Reply]:
        """Send a request that commits no command, and so needs neither the leader nor a request ID."""
        body, headers = encode_request(request), {"content-type": "application/json"}
        response = yield from self.send_request(
            "POST", request.route.path, body=body, headers=headers, retry=retry, timeout_s=timeout_s
        )
        reply_type: type[Reply] = get_reply_type(type(request))
        return _decode_reply(response, reply_type)

    def send_write[T](
        self, path: str, kind: type[T], body: object, *, method: str = "POST", request_id: str = "", retry: bool = True
    ) -> Flow[T]:
        """Send a write to the leader, if known. Retries reuse the request ID, so the write is applied at most once."""
        yield from self._find_leader()
        headers = {"content-type": "application/json", "request-id": request_id or self.new_id()}
        encoded = encode_request(body)
        response = yield from self.send_request(method, path, body=encoded, headers=headers, write=True, retry=retry)
        self.written = max(self.written, _parse_log_index(response))
        return _decode_reply(response, kind)

    def send_request(
        self,
        method: str,
        path: str,
        *,
        params: Mapping[str, str] | None = None,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        write: bool = False,
        at_leader: bool = False,
        retry: bool = True,
        opens: bool = False,
        timeout_s: float = 0.0,
        started: StartedRequest | None = None,
    ) -> Flow[HttpReply]:
        """Send a request and retry on transient errors. Set `opens` for a streaming response. Raises ClientError."""
        start_time = self._clock()
        if self.waits_since is None:  # The error of an earlier call does not explain this call's wait.
            self.waits_since, self.trouble = start_time, ""
        pauses = _BACKOFF.retry_delays()
        ambiguous_problem: ProblemDocument | None = None
        node_problem: ProblemDocument | None = None
        unreachable_leaders: set[str] = set()
        untried_urls = set(self._addresses)
        most_fetched_bytes = transfer_restarts = 0
        replayed_indexes: dict[str, int] = {}
        while True:
            attempt_time = started.start_time if started else self._clock()
            node_url = started.node_url if started else self._choose_node_url((at_leader or write) and self._is_direct)
            send = Send(
                method,
                node_url + path,
                params or {},
                body,
                self._build_request_headers(headers),
                self._timeout_s + timeout_s,
            )
            response = yield Finish(started.handle) if started else Open(send) if opens else send
            started = None
            untried_urls.discard(node_url)
            problem = self._update_status_and_extract_error(node_url, response)
            is_stale = isinstance(response, HttpReply) and STALE_HEADER in response.headers
            if problem is None:
                if is_stale:
                    self.on_stale_read(node_url)
                return response  # type: ignore[no-any-return]  # The reply to Send is an HttpReply.
            is_transient = isinstance(response, RequestFailure) or response.status in _RETRYABLE_STATUSES
            if (isinstance(response, RequestFailure) and response.sent) or problem.status == 504:
                ambiguous_problem = problem
            is_unreachable_hint = (
                isinstance(response, RequestFailure) and not response.sent and node_url not in self._addresses
            )
            if is_unreachable_hint:
                unreachable_leaders.add(node_url)
            elif isinstance(response, HttpReply):
                node_problem = problem
            is_unsent_stream_request = opens and isinstance(response, RequestFailure) and not response.sent
            should_retry = is_transient and (retry or is_unsent_stream_request or is_unreachable_hint)
            fetched_bytes = _parse_fetched_bytes(response)
            if 0 < fetched_bytes < most_fetched_bytes and transfer_restarts < _MAX_TRANSFER_RESTARTS:
                most_fetched_bytes = 0
                transfer_restarts += 1
            if fetched_bytes > most_fetched_bytes:
                # The node is making progress with a large file, which can take longer than any fixed limit.
                most_fetched_bytes, start_time = fetched_bytes, self._clock()
            if is_stale and problem.code == "not_ready":
                # The node is replaying its log, which is worth waiting for as long as it advances.
                index = _parse_log_index(response)
                if index > replayed_indexes.get(node_url, index):
                    start_time = self._clock()
                replayed_indexes[node_url] = index
            requested_s = parse_retry_after_s(response.headers) if isinstance(response, HttpReply) else 0.0
            wait_s = self._rng.uniform(0.5, 1.0) * max(next(pauses), min(requested_s, _MAX_PAUSE_S))
            if isinstance(response, HttpReply) and FETCHED_BYTES_HEADER in response.headers:
                # The node has waited for the file, and responds to the next request as soon as the file arrives.
                wait_s = max(wait_s - (self._clock() - attempt_time), 0.0)
            # A node that accepts no connection can use up `contact_s` before the other nodes have been tried.
            time_limit_s = self._retry_s if untried_urls else self._get_retry_time_limit_s()
            if not should_retry or self._clock() + wait_s > start_time + time_limit_s:
                self.waits_since = None
                if ambiguous_problem is not None and write and is_transient:
                    raise OutcomeUnknown(ambiguous_problem)
                if node_problem is not None and (is_unreachable_hint or isinstance(response, HttpReply)):
                    # The error of a node that responded says more than the failure to reach the leader that it named.
                    raise build_client_error(_mention_unreachable_leader(node_problem, unreachable_leaders))
                raise Unreachable(problem)
            yield Wait(wait_s)

    def start_request(
        self,
        method: str,
        path: str,
        params: Mapping[str, str],
        headers: Mapping[str, str],
        body: bytes | None = None,
        *,
        timeout_s: float,
        node_url: str = "",
    ) -> Flow[StartedRequest]:
        """Send a read in the background, to `node_url` if that node responds. `finish_request` returns the response."""
        if not node_url or node_url in self.silent_urls:
            node_url = self.current_url
        request = Send(method, path, params, body, headers, timeout_s)
        all_headers = self._build_request_headers(headers)
        handle = yield Start(Send(method, node_url + path, params, body, all_headers, self._timeout_s + timeout_s))
        return StartedRequest(node_url, request, self._clock(), handle)

    def finish_request(self, started: StartedRequest, *, retry: bool = True) -> Flow[HttpReply]:
        """Wait for a started request, and retry it like any other. Raises ClientError."""
        request = started.request
        return self.send_request(
            request.method,
            request.url,
            params=request.params,
            body=request.body,
            headers=request.headers,
            retry=retry,
            timeout_s=request.timeout_s,
            started=started,
        )

    def open(
        self, path: str, params: Mapping[str, str], body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Flow[None]:
        """Open a stream on any node. Raises ClientError.

        A request with a body has side effects, so it is not retried once it has been sent.
        """
        method = "GET" if body is None else "POST"
        if body is not None:
            headers = {**(headers or {}), "content-type": "application/json"}
        yield from self.send_request(
            method, path, params=params, body=body, headers=headers, retry=body is None, opens=True
        )

    @contextmanager
    def without_retries(self, timeout_s: float | None = None) -> Iterator[None]:
        """Let requests fail at once, for information that a command can do without."""
        limits_s = self._retry_s, self._contact_s, self._timeout_s
        self._retry_s = self._contact_s = 0.0
        self._timeout_s = timeout_s or self._timeout_s
        try:
            yield
        finally:
            self._retry_s, self._contact_s, self._timeout_s = limits_s

    @property
    def retry_s(self) -> float:
        """The time limit of a call, including its retries."""
        return self._retry_s

    def _get_retry_time_limit_s(self) -> float:
        return self._retry_s if self._has_contact else self._contact_s

    def read_clock(self) -> float:
        """Return the time of the session's monotonic clock, in seconds."""
        return self._clock()

    # Node selection

    @property
    def current_url(self) -> str:
        """The base URL of the node that receives reads, which is the node that responded last."""
        return self._addresses[0]

    @property
    def other_urls(self) -> list[str]:
        """The base URLs of the nodes that would receive reads after a failover."""
        return self._addresses[1:]

    def add_fallback_addresses(self, addresses: Iterable[str]) -> None:
        """Add nodes that the cluster has reported. They are used only after the configured nodes have failed."""
        for url in filter(None, map(self._validate_leader_address, addresses)):
            if url not in self._addresses:
                self._addresses.append(url)

    def return_to_node(self, url: str) -> None:
        """Send the next read to one of the session's nodes, for example to undo a failover."""
        position = self._addresses.index(url)
        self._addresses = self._addresses[position:] + self._addresses[:position]

    def _choose_node_url(self, at_leader: bool) -> str:
        return self.leader_url if at_leader and self.leader_url else self._addresses[0]

    def _validate_leader_address(self, address: str | None) -> str | None:
        """Return the URL for a reported leader address, or None if it is invalid or would downgrade from TLS."""
        try:
            url = parse_base_url(address) if address else None
        except ValueError:
            return None
        uses_tls = all(node_url.startswith("https://") for node_url in self._addresses)
        return None if url and uses_tls and not url.startswith("https://") else url

    def _find_leader(self) -> Flow[None]:
        """Mark the start of a call and, if the leader is unknown, query the nodes in turn for its address.

        If no leader is found, the write goes to any node, which forwards it.
        """
        self.waits_since, self.trouble = self._clock(), ""
        if self.leader_url is not None or self._clock() < self._avoid_leader_until:
            return
        for _ in range(len(self._addresses)):
            response = yield Send(
                "GET", f"{self._addresses[0]}/election/leader", headers=self._build_request_headers(None), timeout_s=3.0
            )
            self._has_contact |= isinstance(response, HttpReply)
            if isinstance(response, HttpReply) and response.status == 200:
                leader = _decode_reply(response, Leader)
                self.leader_url = (
                    self._addresses[0] if leader.is_leader else self._validate_leader_address(leader.address)
                )
                self._is_direct = self.leader_url in self._addresses
                self.trouble = "" if leader.address else f"{self._addresses[0]} reports that there is no leader"
                return
            self._rotate_addresses()

    def _update_status_and_extract_error(
        self, node_url: str, response: HttpReply | RequestFailure
    ) -> ProblemDocument | None:
        """Update the session's status from a response and return its problem document, or None on success."""
        problem = self._extract_error_and_switch_node(node_url, response)
        self.trouble = problem.detail if problem else ""
        if isinstance(response, RequestFailure):
            self.silent_urls.add(node_url)
        else:
            self.silent_urls.discard(node_url)
        if isinstance(response, HttpReply) and response.status not in _RETRYABLE_STATUSES:
            self.waits_since = None
        return problem

    def _extract_error_and_switch_node(
        self, node_url: str, response: HttpReply | RequestFailure
    ) -> ProblemDocument | None:
        self._has_contact |= isinstance(response, HttpReply) or response.sent
        if isinstance(response, HttpReply) and response.status < 300:
            return None
        if isinstance(response, RequestFailure):
            self._fail_over_from_node(node_url)
            failure = "did not respond" if response.sent else "cannot be reached"
            return ProblemDocument("unreachable", f"{node_url} {failure}: {response.reason}", 0, "No response")
        problem = parse_error_response(response.status, response.body)
        # A node that is receiving a file keeps the request, because every other node would fetch the file too.
        if response.status in _RETRYABLE_STATUSES and not _parse_fetched_bytes(response):
            leader_address = problem.leader.address if problem.leader else None
            if leader_address and self._clock() >= self._avoid_leader_until:
                self.leader_url, self._is_direct = self._validate_leader_address(leader_address), True
                if problem.code == "not_ready" and node_url == self._addresses[0]:
                    self._rotate_addresses()  # Reads do not follow the leader's address.
            else:
                # This node reported no leader, or an unreachable one. Another node may have newer information.
                self._fail_over_from_node(node_url)
        return problem

    def _fail_over_from_node(self, base: str) -> None:
        """Use another node for the next request."""
        if base == self.leader_url:
            self.leader_url = None
            self._avoid_leader_until = self._clock() + _AVOID_LEADER_S
        if base == self._addresses[0]:
            self._rotate_addresses()

    def _rotate_addresses(self) -> None:
        self._addresses.append(self._addresses.pop(0))

    def _build_request_headers(self, extra_headers: Mapping[str, str] | None) -> dict[str, str]:
        token = {"authorization": f"Bearer {self._token}"} if self._token else {}
        return {**token, FEATURE_LEVEL_HEADER: str(SUPPORTED_FEATURE_LEVEL), **(extra_headers or {})}


def parse_base_url(address: str) -> str:
    """Return the base URL for a `host:port` address or a URL. Raises ValueError."""
    stripped = address.strip()
    url = (stripped if "://" in stripped else f"http://{stripped}").rstrip("/")
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and url.split() == [url]
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError(f"{address!r} is not a valid address; use a URL or host:port, such as http://127.0.0.1:8770")
    if (first_segment := parts.path.strip("/").partition("/")[0]) in API_PATH_ROOTS:
        raise ValueError(
            f"{address!r} includes an API path; remove /{first_segment} and use {parts.scheme}://{parts.netloc}"
        )
    return url


def _parse_log_index(response: HttpReply) -> int:
    text = response.headers.get("ringrift-index", "")
    return int(text) if text.isdecimal() else 0


def _parse_fetched_bytes(response: HttpReply | RequestFailure) -> int:
    text = response.headers.get(FETCHED_BYTES_HEADER, "") if isinstance(response, HttpReply) else ""
    return int(text) if text.isdecimal() else 0


def _mention_unreachable_leader(problem: ProblemDocument, unreachable_urls: set[str]) -> ProblemDocument:
    """Add the remedy if a node could not pass a request to a leader that this client cannot reach either."""
    leader = problem.leader
    if problem.code != "no_leader" or leader is None or leader.address not in unreachable_urls:
        return problem
    remedy = (
        f"the leader {leader.node_id} cannot be reached from this machine at {leader.address}; "
        f"if {leader.node_id} is running, forward a port to it and connect to that port"
    )
    return replace(problem, detail=f"{problem.detail}; {remedy}")


def _decode_reply[T](response: HttpReply, kind: type[T]) -> T:
    try:
        return decode_response(response.body, kind)
    except UNDECODABLE as error:
        raise build_client_error(
            ProblemDocument(
                "unexpected", f"cannot decode the node's response ({error}); the node may run a different release", 500
            )
        ) from error

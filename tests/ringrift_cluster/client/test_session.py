"""Tests of the client's routing and retry logic, without sockets and with a fake clock."""

from __future__ import annotations

import inspect
import json
import random
import re
from typing import Any

import pytest

from executors.text.log_gaps import format_gap_marker
from ringrift_cluster.client import (
    AsyncClient,
    Client,
    Conflict,
    Invalid,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    Unreachable,
)
from ringrift_cluster.client.errors import Refused
from ringrift_cluster.client.operations.all_groups import Operations
from ringrift_cluster.client.session import (
    EmitValueStep,
    HttpReply,
    Next,
    Open,
    RequestFailure,
    Send,
    Session,
    Wait,
)
from ringrift_cluster.protocol.work import NewWork

LEADER = {"leader_id": "b", "address": "http://b:8770", "term": 3, "node_id": "a", "is_leader": False}
ADDED = {"status": "added", "work_id": "w", "work_type": "x", "priority": 50}


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


class Play:
    """Runs a request flow against scripted responses for each address. Pauses advance the fake clock."""

    def __init__(self, addresses: str = "a:8770,c:8770", **options: Any) -> None:
        self.clock = Clock()
        numbers = iter(range(1000))
        self.session = Session(
            addresses, clock=self.clock, rng=random.Random(1), new_id=lambda: f"id{next(numbers)}", **options
        )
        self.answers: dict[str, list[HttpReply | RequestFailure]] = {}
        self.sent: list[Send] = []
        self.emitted: list[Any] = []
        self.chunks: list[bytes | RequestFailure | None] = []

    def given(self, host: str, *answers: HttpReply | RequestFailure) -> Play:
        self.answers.setdefault(host, []).extend(answers)
        return self

    def run(self, flow: Any) -> Any:
        reply: Any = None
        while True:
            try:
                step = flow.send(reply)
            except StopIteration as done:
                return done.value
            match step:
                case Send() | Open():
                    request = step.request if isinstance(step, Open) else step
                    reply = self._answer(request)
                case Wait(seconds):
                    self.clock.now += seconds
                    reply = None
                case EmitValueStep(value):
                    self.emitted.append(value)
                    reply = None
                case Next():
                    reply = self.chunks.pop(0)

    def _answer(self, request: Send) -> HttpReply | RequestFailure:
        self.sent.append(request)
        host = request.url.split("/")[2]
        script = self.answers.get(host, [])
        if not script:
            return refused()
        return script.pop(0) if len(script) > 1 else script[0]

    @property
    def targets(self) -> list[str]:
        return [f"{s.method} {s.url.removeprefix('http://')}" for s in self.sent]


def ok(value: object) -> HttpReply:
    return HttpReply(200, {}, json.dumps(value).encode())


def problem(status: int, code: str, leader: str = "", retry_after: str = "") -> HttpReply:
    document: dict[str, Any] = {"type": "x", "title": "t", "status": status, "code": code, "detail": f"because {code}"}
    if leader:
        document["leader"] = {"node_id": "l", "address": leader}
    return HttpReply(status, {"retry-after": retry_after} if retry_after else {}, json.dumps(document).encode())


def refused() -> RequestFailure:
    return RequestFailure("refused", sent=False)


def test_a_read_goes_to_the_first_address_and_stays_there() -> None:
    play = Play().given("a:8770", ok(LEADER))
    play.run(Operations.leader(play))
    play.run(Operations.leader(play))
    assert play.targets == ["GET a:8770/election/leader"] * 2


def test_a_dead_address_is_left_for_the_next_one() -> None:
    play = Play().given("c:8770", ok(LEADER))
    assert play.run(Operations.leader(play)).leader_id == "b"
    play.run(Operations.leader(play))
    assert play.targets == [f"GET {host}/election/leader" for host in ("a:8770", "c:8770", "c:8770")]


def test_a_write_finds_the_leader_once_and_goes_there() -> None:
    play = Play("a:8770,b:8770").given("a:8770", ok(LEADER)).given("b:8770", ok(ADDED))
    for name in ("w1", "w2"):
        play.run(Operations.work_add(play, NewWork(work_type="x", work_id=name)))
    assert play.targets == ["GET a:8770/election/leader", "POST b:8770/work/add", "POST b:8770/work/add"]


@pytest.mark.parametrize(
    ("addresses", "relays", "hosts"), [("a:8770,b:8770", True, "b"), ("a:8770", True, "a"), ("a:8770", False, "ab")]
)
def test_leader_only_reads_go_to_an_unlisted_leader_only_if_the_node_does_not_relay(
    addresses: str, relays: bool, hosts: str
) -> None:
    found = ok({"rent": [], "end": {}, "nodes": 1, "coming": 0, "waiting": 0, "because": "none waits"})
    refusal = problem(503, "no_leader", leader="http://b:8770")
    play = Play(addresses).given("a:8770", ok(LEADER), found if relays else refusal).given("b:8770", found)
    assert play.run(Operations.scaling(play)).because == "none waits"
    assert play.targets[1:] == [f"GET {host}:8770/autoscale/recommendations" for host in hosts]


@pytest.mark.parametrize("retry_s", [0.07, 0.3, 15.0])
def test_the_error_of_a_node_that_does_not_relay_names_the_unreachable_leader(retry_s: float) -> None:
    play = Play("a:8770", retry_s=retry_s)
    play.given("a:8770", ok(LEADER), problem(503, "no_leader", leader="http://b:8770"))
    with pytest.raises(Unavailable, match=r"because no_leader.* l .*http://b:8770"):
        play.run(Operations.remove_voter(play, "c"))


def test_a_request_without_retries_passes_over_a_hinted_leader_that_it_never_reached() -> None:
    play = Play("a:8770").given("a:8770", ok(LEADER), problem(503, "no_leader", leader="http://b:8770"))
    play.given("a:8770", ok({"leader_id": "c"}))
    with pytest.raises(Unavailable):
        play.run(Operations.transfer_leadership(play))
    assert play.run(Operations.transfer_leadership(play)).leader_id == "c"


def test_an_optional_request_can_have_a_shorter_timeout() -> None:
    play = Play("a:8770", timeout_s=10).given("a:8770", ok(LEADER))
    with play.session.without_retries(timeout_s=2):
        play.run(play.session.send_request("GET", "/status"))
    play.run(play.session.send_request("GET", "/status"))
    assert [request.timeout_s for request in play.sent] == [2, 10]


def test_a_hint_in_a_problem_leads_to_the_new_leader() -> None:
    play = (
        Play("a:8770,b:8770")
        .given("a:8770", ok(LEADER))
        .given("b:8770", problem(503, "no_leader", leader="http://n:8770"))
    )
    play.given("n:8770", ok(ADDED))
    play.run(Operations.work_add(play, NewWork(work_type="x", work_id="w")))
    assert play.targets[-1] == "POST n:8770/work/add"


def test_a_hint_that_is_no_address_is_passed_over() -> None:
    play = Play("a:8770").given("a:8770", ok(LEADER | {"address": None}))
    play.given("a:8770", problem(503, "no_leader", leader="http://[oops"), ok(ADDED))
    play.run(Operations.work_add(play, NewWork(work_type="x", work_id="w")))
    assert play.targets[-1] == "POST a:8770/work/add"


def test_no_hint_leads_a_client_away_from_tls() -> None:
    play = Play("https://a:8770")
    play.given("a:8770", ok(LEADER), problem(503, "no_leader", leader="http://n:8770"), ok(ADDED))
    play.run(Operations.work_add(play, NewWork(work_type="x", work_id="w")))
    assert {target.split()[1].split("/")[2] for target in play.targets} == {"a:8770"}


def test_unreachable_leader_is_bypassed() -> None:
    play = Play("a:8770,b:8770").given("a:8770", ok(LEADER), ok(ADDED), ok(ADDED))
    play.run(Operations.work_add(play, NewWork(work_type="x", work_id="w")))
    play.run(Operations.work_add(play, NewWork(work_type="x", work_id="w")))
    assert play.targets == [
        "GET a:8770/election/leader",
        "POST b:8770/work/add",
        "POST a:8770/work/add",
        "POST a:8770/work/add",
    ]


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_change_goes_through_the_address_that_answers_and_not_to_one_that_only_nodes_may_reach(
    is_leader: bool,
) -> None:
    """Simulate access through `ssh -L 8770:127.0.0.1:8770 voter`."""
    private = LEADER | {"address": "http://10.0.0.1:8770", "is_leader": is_leader}
    play = Play("127.0.0.1:8770").given("127.0.0.1:8770", ok(private), ok(ADDED))
    for _ in range(2):
        play.run(Operations.work_add(play, NewWork(work_type="x", work_id="w")))
    assert play.targets == ["GET 127.0.0.1:8770/election/leader", *["POST 127.0.0.1:8770/work/add"] * 2]


def test_a_leader_that_moved_is_found_among_the_addresses() -> None:
    """The nodes still report the leader's old address, and only the leader can handle the request."""
    moved = problem(503, "no_leader", leader="http://b:8770")
    play = Play().given("a:8770", ok(LEADER), moved, moved).given("c:8770", ok({"voters": ["l"], "index": 7}))
    play.run(Operations.add_voter(play, "l"))
    assert play.targets[-1] == "POST c:8770/admin/voters/add"


def test_an_unknown_outcome_is_repeated_under_the_same_ids() -> None:
    play = Play("a:8770").given("a:8770", ok({**LEADER, "address": None}), RequestFailure("cut", sent=True))
    play.given("a:8770", problem(504, "outcome_unknown"), ok({"result": True, "index": 7}))
    assert play.run(Operations.drain(play, "gpu-1")).index == 7
    writes = [s for s in play.sent if s.method == "POST"]
    assert len(writes) == 3
    assert len({s.headers["request-id"] for s in writes}) == 1
    assert len({s.body for s in writes}) == 1


@pytest.mark.parametrize("last", [RequestFailure("cut", sent=True), problem(504, "outcome_unknown")])
def test_an_outcome_that_stays_unknown_is_said_to_be_so(last: HttpReply | RequestFailure) -> None:
    play = Play("a:8770").given("a:8770", ok({**LEADER, "address": None}), last)
    with pytest.raises(OutcomeUnknown):
        play.run(Operations.work_cancel(play, "w"))
    assert play.clock.now > 20


def test_once_a_write_may_have_arrived_a_later_refused_connection_does_not_make_it_certain() -> None:
    play = Play("a:8770").given("a:8770", ok({**LEADER, "address": None}), RequestFailure("cut", sent=True), refused())
    with pytest.raises(OutcomeUnknown):
        play.run(Operations.work_cancel(play, "w"))


def test_definite_failure_is_not_reported_as_unknown_outcome() -> None:
    play = Play("a:8770", retry_s=5).given("a:8770", ok({**LEADER, "address": None}), problem(503, "no_leader"))
    with pytest.raises(Unavailable, match="because no_leader"):
        play.run(Operations.work_cancel(play, "w"))
    nobody = Play(contact_s=1)
    with pytest.raises(Unreachable, match="refused"):
        nobody.run(Operations.status(nobody))
    assert nobody.clock.now <= 1


def test_a_node_that_hangs_before_it_accepts_a_connection_does_not_hide_the_other_nodes() -> None:
    class HangingPlay(Play):
        def _answer(self, request: Send) -> HttpReply | RequestFailure:
            self.clock.now += 3
            return super()._answer(request)

    play = HangingPlay("a:8770,b:8770,c:8770", contact_s=2).given("c:8770", ok(LEADER))
    assert play.run(Operations.leader(play)).leader_id == "b"
    nobody = HangingPlay("a:8770,b:8770,c:8770", contact_s=2)
    with pytest.raises(Unreachable):
        nobody.run(Operations.leader(nobody))
    assert len(nobody.sent) == 3


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (404, "not_found", NotFound),
        (409, "stale_fence", Conflict),
        (400, "invalid", Invalid),
        (413, "too_large", Invalid),
        (412, "insufficient_evidence", Conflict),
    ],
)
def test_a_refusal_is_raised_at_once_with_its_problem(status: int, code: str, kind: type[Exception]) -> None:
    play = Play("a:8770").given("a:8770", ok({**LEADER, "address": None}), problem(status, code))
    with pytest.raises(kind) as caught:
        play.run(Operations.work_cancel(play, "w"))
    assert (caught.value.code, caught.value.problem.status) == (code, status)  # type: ignore[attr-defined]
    assert len(play.sent) == 2


def test_retry_after_is_respected() -> None:
    play = Play("a:8770").given("a:8770", problem(429, "busy", retry_after="1"), ok(LEADER))
    play.run(Operations.leader(play))
    assert 0.5 <= play.clock.now <= 1.0


def test_pauses_grow_and_stay_bounded() -> None:
    play = Play("a:8770", retry_s=60).given("a:8770", problem(503, "no_leader"))
    with pytest.raises(Unavailable):
        play.run(Operations.leader(play))
    assert 30 < len(play.sent) < 80


def test_a_read_after_a_write_is_not_older_than_the_write() -> None:
    play = Play("a:8770").given("a:8770", ok({**LEADER, "address": None}))
    play.given(
        "a:8770", HttpReply(200, {"ringrift-index": "41"}, json.dumps(ADDED).encode()), problem(404, "not_found")
    )
    play.run(Operations.work_add(play, NewWork(work_type="x", work_id="w")))
    with pytest.raises(NotFound):
        play.run(Operations.work(play, "w"))
    assert play.sent[-1].params == {"index": "41", "wait": "5.0"}


def test_an_item_without_an_id_gets_one_before_it_is_sent() -> None:
    play = Play("a:8770").given("a:8770", ok({**LEADER, "address": None}), RequestFailure("cut", sent=True), ok(ADDED))
    play.run(Operations.work_add(play, NewWork(work_type="x")))
    bodies = [json.loads(s.body or b"")["work_id"] for s in play.sent if s.method == "POST"]
    assert bodies[0].startswith("x-id")
    assert len(set(bodies)) == 1


def test_a_transfer_and_a_shutdown_are_never_repeated() -> None:
    for flow in (Operations.transfer_leadership, Operations.shutdown):
        play = Play("a:8770").given("a:8770", ok({**LEADER, "address": None}), RequestFailure("cut", sent=True))
        if flow is Operations.shutdown:
            play.answers["a:8770"].pop(0)
        with pytest.raises((OutcomeUnknown, Unreachable)):
            play.run(flow(play))
        assert [s.method for s in play.sent].count("POST") == 1


def test_an_answer_of_another_release_is_an_error_and_no_crash() -> None:
    play = Play("a:8770").given("a:8770", ok({"leader_id": 7}))
    with pytest.raises(Refused, match="leader_id"):
        play.run(Operations.leader(play))


def test_an_event_stream_that_breaks_is_resumed_after_the_last_event() -> None:
    def event(seq: int) -> bytes:
        return json.dumps({"seq": seq, "index": seq, "at_ms": 0, "kind": "K", "key": "k"}).encode() + b"\n"

    play = Play("a:8770,c:8770").given("a:8770", HttpReply(200, {}, b"")).given("c:8770", HttpReply(200, {}, b""))
    first, second = event(5), event(6)
    play.chunks = [first + second[:7], second[7:] + b"\n" + event(7)[:9], RequestFailure("cut", sent=True), event(7)]
    flow = Operations.events(play, since=4, follow=True)
    with pytest.raises(IndexError):
        play.run(flow)
    assert [e.seq for e in play.emitted] == [5, 6, 7]
    assert [s.params["since"] for s in play.sent] == ["4", "6"]


def test_a_followed_log_that_breaks_goes_on_where_it_was() -> None:
    play = Play("a:8770").given("a:8770", HttpReply(200, {}, b""))
    play.chunks = [b"one\ntw", RequestFailure("cut", sent=True), b"o\n", None]
    play.run(Operations.job_log(play, "j", follow=True))
    assert b"".join(play.emitted) == b"one\ntwo\n"
    assert [s.params.get("offset") for s in play.sent] == [None, "6"]


def test_a_log_resumes_at_the_right_byte_after_a_gap() -> None:
    play = Play("a:8770").given("a:8770", HttpReply(200, {}, b""))
    play.chunks = [b"one" + format_gap_marker(3, 9_000) + b"tw", RequestFailure("cut", sent=True), b"o\n", None]
    play.run(Operations.job_log(play, "j", follow=True))
    assert [s.params.get("offset") for s in play.sent] == [None, "9002"]


def test_addresses_are_taken_as_people_write_them() -> None:
    session = Session(["a:1, b:2/", "https://c:3/"])
    assert session._addresses == ["http://a:1", "http://b:2", "https://c:3"]
    for odd in ("::::", "a:99999", "a b:80", "http://", "ftp://a:8770", "http://[::1", "a:0"):
        with pytest.raises(ValueError, match=re.escape(odd)):
            Session(f"b:8770,{odd}")
    with pytest.raises(ValueError, match="address"):
        Session("")


def test_a_method_of_either_client_shows_the_parameters_and_the_text_of_its_request() -> None:
    for client in (Client, AsyncClient):
        assert [*inspect.signature(client.drain).parameters] == ["self", "node_id", "reason", "deadline_s"]
        assert client.drain.__doc__
        assert client.drain.__doc__ == Operations.drain.__doc__
    assert inspect.iscoroutinefunction(AsyncClient.drain)
    assert not inspect.iscoroutinefunction(Client.drain)


@pytest.mark.parametrize("is_write", [False, True])
def test_a_new_call_does_not_wait_because_of_an_earlier_error(is_write: bool) -> None:
    play = Play().given("a:8770", problem(404, "not_found"))
    with pytest.raises(NotFound):
        play.run(Operations.leader(play))
    assert play.session.trouble
    next(Operations.work_add(play, NewWork(work_type="x", work_id="w")) if is_write else Operations.leader(play))
    assert play.session.waits_since is not None
    assert not play.session.trouble


def replaying(index: int, leader: str = "") -> HttpReply:
    headers = {"ringrift-stale": "true", "ringrift-index": str(index)}
    return HttpReply(503, headers, problem(503, "not_ready", leader).body)


def test_a_read_leaves_a_replaying_node_that_knows_the_leader() -> None:
    play = Play().given("a:8770", replaying(1, "http://b:8770")).given("c:8770", ok(7))
    assert play.run(play.session.get("/x", int)) == 7
    assert play.targets == ["GET a:8770/x", "GET c:8770/x"]


def test_a_read_waits_for_a_replay_only_while_it_advances() -> None:
    play = Play("a:8770", retry_s=5).given("a:8770", *map(replaying, range(50)), ok(7), replaying(50))
    assert play.run(play.session.get("/x", int)) == 7
    assert play.clock.now > 5
    with pytest.raises(Unavailable):
        play.run(play.session.get("/x", int))

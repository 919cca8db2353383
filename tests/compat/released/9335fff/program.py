"""A program written against 0.1.0, by its own names: queues work, works on it, and reads what came of it."""

import sys

from msgspec import Raw
from ringrift_cluster.api.jobs import JobFilter
from ringrift_cluster.api.tokens import NewToken
from ringrift_cluster.api.work import Claimed, WorkFilter
from ringrift_cluster.api.workload import Seen, Try
from statemachine.rows import Event, WorkStatus
from statemachine.values import Input, JobProgress, MatchResult, Needs, Output, Scope, Tally

from ringrift_cluster.client import Client, Conflict, NewWork


def work_on(cluster: Client) -> None:
    claimed: Claimed = cluster.work_claim("worker-1", work_types=["evaluation"])
    job, fence = claimed.work.job, claimed.work.fence
    cluster.work_start(job, fence)
    assert not cluster.work_renew([JobProgress(job, fence, counts={"games": 1})]).result["over"]
    result = MatchResult("mcts", "random", (Tally(1, 1, wins_a=2, wins_b=0, draws=0),))
    games = Output("games.jsonl", "b" * 64, 5, "games")
    cluster.work_complete(job, fence, counts={"games": 2}, outputs=[games], match=result)
    try:
        cluster.work_fail(job, fence + 1, "too late")
    except Conflict as error:
        print("refused:", error.code)


with Client(sys.argv[1]) as cluster:
    needs = Needs(ram_bytes=1)
    cluster.work_add(NewWork(work_id="old-1", work_type="evaluation", config="hex8_2p", needs=needs, priority=1000))
    cluster.work_add(NewWork(work_id="old-2", work_type="x", inputs=(Input("games", "c" * 64),), depends_on=("old-1",)))
    work_on(cluster)
    row = cluster.work("old-1").work
    assert (row.status, row.spec.needs) == (WorkStatus.COMPLETED, needs)
    assert [item.spec.work for item in cluster.work_list(WorkFilter(status="completed")).items] == ["old-1"]
    print(cluster.why("old-2").sentence)
    assert cluster.jobs(JobFilter(ended=True, peer="worker-1")).ended_jobs[0].counts == {"games": 2}
    print(cluster.token_create(NewToken(name="reader", scope=Scope.READ)).name)
    events: list[Event] = list(cluster.events(kinds=["WorkCompleted"], key="old-1"))
    assert len(events) == 1
    said = list(cluster.try_template(Try(template=Raw(b'{"argv": ["echo", "done"]}'))))
    assert all(isinstance(one, Seen) for one in said)
    print(said[-1].stdout)

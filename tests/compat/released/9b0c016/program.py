"""A program written against 0.2.0: queues through both clients, works, and searches."""

import asyncio
import sys

from ringrift_cluster.api.types.searches import Range, SearchFilter, SearchStart

from ringrift_cluster.client import AsyncClient, Client, NewWork, NotFound
from statemachine.schema.work import WorkStatus
from statemachine.types import JobProgress, Needs


async def queue(address: str) -> None:
    async with AsyncClient(address) as cluster:
        items = [NewWork(work_id=f"batch-{n}", work_type="batch", needs=Needs(ram_bytes=1)) for n in range(3)]
        added = await cluster.work_add_many(items)
        assert [one.work_id for one in added.results] == ["batch-0", "batch-1", "batch-2"]


asyncio.run(queue(sys.argv[1]))
with Client(sys.argv[1]) as cluster:
    for _ in range(3):
        held = cluster.work_claim("worker-1", work_types=["batch"]).work
        cluster.work_start(held.job, held.fence)
        assert not cluster.work_renew([JobProgress(job=held.job, fence=held.fence, counts={"games": 1})]).result["stop"]
        cluster.work_complete(held.job, held.fence, counts={"games": 2})
    assert {cluster.work(f"batch-{n}").work.status for n in range(3)} == {WorkStatus.COMPLETED}
    cluster.search_start(SearchStart(search_id="tune", space={"lr": Range(low=0.1, high=0.9)}, population_size=4))
    assert [one.search_id for one in cluster.searches(SearchFilter()).searches] == ["tune"]
    try:
        cluster.work("no-such-item")
    except NotFound as error:
        print(error.code)

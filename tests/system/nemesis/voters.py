"""Faults that add and remove voters while clients write."""

from __future__ import annotations

import asyncio
import shutil
import time

import httpx

from tests.support.node_processes import NodeProcess
from tests.system.nemesis.faults import FaultContext

#: Timeout for a membership change, including retries.
ORDER_S = 60.0


async def change_voters(context: FaultContext) -> None:
    """Promote a follower, remove a voter or the leader, and then add the removed voter back in the follower's place."""
    spares = context.free([context.cluster.nodes[name] for name in context.cluster.spares])
    spares = [n for n in spares if n not in context.voters]
    old = await context.victim(leader=context.rng.random() < 0.5)
    if not spares or old is None:
        return
    new = context.rng.choice(spares)
    with context.take(new, old), context.mark("change-voters", f"+{new.name} -{old.name} +{old.name} -{new.name}"):
        for joins, leaves in ((new, old), (old, new)):
            if not (await _add(context, joins) and await _remove(context, leaves)):
                return
            await context.pause(0.5, 2.0)


async def replace_wiped(context: FaultContext) -> None:
    """Wipe a voter's disk, remove the voter, restart it as an empty follower, and promote it again."""
    node = await context.victim(leader=context.rng.random() < 0.5)
    if node is None:
        return
    with context.take(node), context.mark("replace-wiped", node.name):
        node.kill()
        shutil.rmtree(node.folder)
        if not await _remove(context, node):
            return
        # The node is no longer a voter, so remove it from the voter list in its flags.
        node.cluster = ",".join(part for part in node.cluster.split(",") if not part.startswith(f"{node.name}="))
        node.role = "follower"
        node.start()
        await context.back(node)
        await _add(context, node)


async def _add(context: FaultContext, node: NodeProcess) -> bool:
    done = await _order(context, "add", node)
    if done:
        context.cluster.voting.append(node.name)
    return done


async def _remove(context: FaultContext, node: NodeProcess) -> bool:
    done = await _order(context, "remove", node)
    if done:
        context.cluster.voting.remove(node.name)
    return done


async def _order(context: FaultContext, what: str, node: NodeProcess) -> bool:
    """Send a membership change to the current leader, retrying with the same request ID until it succeeds."""
    body = {"node_id": node.name, "request_id": f"{what}-{node.name}-{context.rng.randrange(1 << 40)}"}
    deadline = time.monotonic() + ORDER_S
    said = "no leader was found"
    while time.monotonic() < deadline:
        # The voter being removed may be the leader, and another fault may have reserved the leader.
        leader = await context.leader(free_only=False)
        if leader is not None:
            try:
                answer = await context.http.post(f"{leader.url}/admin/voters/{what}", json=body, timeout=30.0)
            except httpx.HTTPError as error:
                said = f"{leader.name}: {type(error).__name__}"
            else:
                if answer.status_code == 200 and (node.name in answer.json()["voters"]) == (what == "add"):
                    return True
                said = f"{leader.name}: {answer.status_code} {answer.text[:500]}"
        await asyncio.sleep(0.3)
    context.broken.append(f"voters {what} {node.name} did not succeed within {ORDER_S:.0f} s; last answer: {said}")
    return False

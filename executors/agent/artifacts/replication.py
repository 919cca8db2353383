"""Making the copies of files that the replication plan assigns to a node.

fetch   files that this node is to hold; with access to an object store, files are also uploaded there
send    files that another node was to fetch from this one and did not, since it cannot reach this node
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

from executors.agent.artifacts.eviction import Inventory, file_rows
from executors.agent.artifacts.object_store import ObjectStoreSync
from executors.agent.context import BATCH, AgentContext
from executors.storage.store import BlobError
from executors.storage.upload import Uploader, UploadFailed
from statemachine.artifacts import replication
from statemachine.artifacts.replication import Copy
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.replica import ReplicaError
from statemachine.settings import Artifacts

log = logging.getLogger(__name__)
RETRY_S = 5.0


class Replicator:
    """The copies that one node makes. Belongs to one event loop."""

    def __init__(
        self,
        context: AgentContext,
        inventory: Inventory,
        store_sync: ObjectStoreSync | None,
        fail: Callable[[str], None],
    ) -> None:
        """`fail` takes the text of an error."""
        self._context = context
        self._inventory = inventory
        self._store_sync = store_sync
        self._fail = fail
        self._transfers = context.transfers
        self._sender = Uploader(context.transfers)
        #: the file at which the next plan continues; 0: all have been planned
        self.skip = 0
        #: (digest, target) of the copies that involve this node, of the plans since the first file
        self._met: set[tuple[str, str]] = set()
        #: by (digest, target): since when a copy that this node could send is missing
        self._missing_s: dict[tuple[str, str], float] = {}
        #: by (digest, target): the last failed try
        self._tried_s: dict[tuple[str, str], float] = {}
        #: targets that left a file to be sent: they do not reach this node, so the next one is sent at once
        self._left_to_send: set[str] = set()
        self.copied = self.sent = 0
        #: copies that this node still has to make, by the last plan
        self.waiting = 0

    def restart(self) -> None:
        """Plan from the first file again, and forget earlier failures."""
        self._transfers.backoff.clear()
        self._missing_s.clear()
        self._left_to_send.clear()
        self._met.clear()
        self.skip = 0

    async def plan(self, rules: Artifacts, *, at_once: bool) -> None:
        """Plan the next files; fetch what this node is to hold, send what others have waited for too long."""
        plan = await self._context.read(lambda state: replication.plan_copies(state, self.skip))
        self.skip = plan.next
        peer = self._context.peer
        fallbacks = [c for c in plan.fallbacks if c.target == peer or any(name == peer for name, _ in c.sources)]
        patience_s = replication.FALLBACK_AFTER * rules.collect_ms / 1000
        copies = [*plan.copies, *(c for c in fallbacks if self._missing_for_s(c) >= patience_s)]
        mine = [copy for copy in copies if peer in (copy.target, copy.via)]
        holds = [c for c in copies if c.address and c.target != peer and any(name == peer for name, _ in c.sources)]
        due = self._overdue(holds, 0.0 if at_once else rules.push_after_ms / 1000)
        self._remember(mine + holds + fallbacks)
        self.waiting = len(mine)
        for copy in self._in_turn(mine, rules.files_per_job):
            if await self._try(copy, self._store if copy.via else self._copy):
                self.waiting -= 1
        for copy in self._in_turn(due, rules.files_per_job):
            if await self._try(copy, self._send) and not at_once:
                self._left_to_send.add(copy.target)

    def _in_turn(self, wanted: list[Copy], most: int) -> list[Copy]:
        """Up to `most` copies whose target is not backing off; those that failed last come last."""
        able = [copy for copy in wanted if not self._transfers.backoff.wait_s(copy.target)]
        able.sort(key=lambda copy: self._tried_s.get((copy.digest, copy.target), float("-inf")))
        return able[:most]

    async def _try(self, copy: Copy, carry_out: Callable[[Copy], Awaitable[bool]]) -> bool:
        key = copy.digest, copy.target
        # Recorded first, so that a copy whose error ends this round does not come first in the next one.
        self._tried_s[key] = self._context.clock.boot_s()
        done = await carry_out(copy)
        if done:
            self._tried_s.pop(key, None)
        return done

    def _remember(self, met: list[Copy]) -> None:
        """When all files have been planned, forget copies that are no longer needed."""
        self._met.update((copy.digest, copy.target) for copy in met)
        if not self.skip:
            self._missing_s = {key: at for key, at in self._missing_s.items() if key in self._met}
            self._tried_s = {key: at for key, at in self._tried_s.items() if key in self._met}
            self._met.clear()

    async def _copy(self, copy: Copy) -> bool:
        """Fetch a file; returns whether it is here."""
        if self._context.blobs.path(copy.digest) is not None:
            return True
        if not await self._inventory.make_room(copy.digest, copy.size_bytes):
            return False
        try:
            await self._transfers.fetch_once(copy.digest, copy.size_bytes, copy.sources, copy.store_nodes)
        except BlobError as error:
            self._fail(str(error))
            log.info("event=copy_waits digest=%s error=%s", copy.digest, error)
            return False
        self.copied += 1
        return True

    async def _store(self, copy: Copy) -> bool:
        """Upload a file to the object store, fetching it first if need be; returns whether it is stored."""
        store_sync = self._store_sync
        if store_sync is None or not store_sync.takes(copy.target):
            return False
        return await self._copy(copy) and await store_sync.put(copy)

    def _overdue(self, missing: list[Copy], wait_s: float) -> list[Copy]:
        """Copies that have been missing for `wait_s`, or whose target never fetches them; the longest missing first."""
        due = [c for c in missing if self._missing_for_s(c) >= wait_s or c.target in self._left_to_send]
        return sorted(due, key=lambda c: self._missing_s[c.digest, c.target])

    def _missing_for_s(self, copy: Copy) -> float:
        """Return how long this node has seen a copy in its plans."""
        now = self._context.clock.boot_s()
        return now - self._missing_s.setdefault((copy.digest, copy.target), now)

    async def _send(self, copy: Copy) -> bool:
        """Send a file; returns whether the target has it."""
        path = self._context.blobs.path(copy.digest)
        if path is None or self._transfers.backoff.wait_s(copy.target):
            return False
        try:
            with self._context.blobs.pinned([copy.digest]):
                await self._sender.send(path, copy)
        except UploadFailed as error:
            self._fail(str(error))
            log.info("event=send_waits digest=%s target=%s error=%s", copy.digest, copy.target, error)
            return False
        self.sent += 1
        return True


class GatewayStorage:
    """Stands in for `StorageService` at an SSH host, whose files lie in the store of its gateway.

    Corrects the log: files that its jobs made are recorded for the peer, and are moved to `store_peer`. Belongs to the
    event loop that calls `run`.
    """

    def __init__(self, context: AgentContext, store_peer: str) -> None:
        self._context = context
        self._store_peer = store_peer
        self._made: set[str] = set()
        self._news = context.transfers.to_report

    def made(self, digests: Iterable[str]) -> None:
        """The log has recorded the peer as the holder of these files."""
        self._made.update(digests)
        self._news.set()

    def replicate_now(self) -> None:
        """Nothing to do: the gateway replicates its files."""

    async def replicate_within(self, within_s: float) -> None:
        """Nothing to do: the gateway replicates its files."""

    async def run(self) -> None:
        """Runs until cancelled. Begins with files that a crash left recorded for the peer."""
        left: frozenset[str] | None = None
        while True:
            try:
                if left is None:
                    left = (await self._context.read(lambda state: file_rows(state, self._context.peer))).held
                    self.made(left)
                await self._move()
            except ReplicaError as error:
                log.info("event=holders_not_moved peer=%s error=%s", self._context.peer, error)
                await asyncio.sleep(RETRY_S)
                continue
            await self._news.wait()
            self._news.clear()

    async def _move(self) -> None:
        arrived = self._context.transfers.arrived
        while self._made or arrived:
            made, fetched = sorted(self._made)[:BATCH], sorted(arrived)[:BATCH]
            commands: list[Command] = [AddHolder(digest, self._store_peer) for digest in (*made, *fetched)]
            commands += [DropHolder(digest, self._context.peer) for digest in made]
            await self._context.propose(commands)
            self._made.difference_update(made)
            arrived.difference_update(fetched)

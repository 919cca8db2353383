"""Artifact queries whose results are guaranteed to come from the cluster that the agent joined.

A follower sends proposals to whichever cluster runs at its voters' addresses, and detects a different cluster only
afterwards. An "unknown file" response from a restored or empty cluster must never cause a file to be deleted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from executors.agent.replica_client import ReplicaClient
from executors.machine.host import Clock
from executors.storage.metadata import ArtifactMetadata
from statemachine.commands.artifacts import AddHolder
from statemachine.errors import Code, Rejected
from statemachine.replica import Stale
from statemachine.schema.artifacts import TRAINING_STATE, Artifact
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.types import Output

#: Maximum number of files per query, which keeps each read of the cluster state short.
READ_BATCH = 2000
POLL_S = 0.05


def build_artifact_metadata_by_digest(
    cluster_id: str, digests: Sequence[str], state: State
) -> dict[str, ArtifactMetadata]:
    """Return the metadata to store next to each of the given files, omitting files that the cluster does not list."""
    records = {}
    for artifact in filter(None, map(state.artifacts.get, digests)):
        model = state.models.get(artifact.digest)
        training_state = state.artifacts.get(model.state or "") if model is not None else None
        records[artifact.digest] = ArtifactMetadata(
            cluster_id,
            replace(artifact, holders=(), doubted=()),
            model,
            state.derivations.get(artifact.digest),
            state_bytes=training_state.size_bytes if training_state is not None else UNSET,
        )
    return records


def build_metadata_of_output(cluster_id: str, job: Job, output: Output, state: State) -> ArtifactMetadata:
    """Return the metadata of an output whose job has not completed. The bucket's audit later completes the record."""
    if output.digest in state.artifacts:
        return build_artifact_metadata_by_digest(cluster_id, [output.digest], state)[output.digest]
    # The job may never complete, so a restored cluster must not take the file for a model or a state yet.
    artifact = Artifact(output.digest, output.size_bytes, "file", job.config, 0, state.now_ms, name=output.path)
    return ArtifactMetadata(cluster_id, artifact)


class ClusterArtifactQueries:
    """Queries one cluster about artifacts. Use it from a single event loop. All methods can raise ReplicaError."""

    def __init__(self, replica: ReplicaClient, clock: Clock, cluster_id: str, contact_timeout_s: float) -> None:
        self._replica = replica
        self._clock = clock
        self._contact_timeout_s = contact_timeout_s
        self.cluster_id = cluster_id or self._replica.status().cluster_id

    async def read[T](self, query: Callable[[State], T]) -> T:
        """Run a query on the local state, provided that it is still the state of this cluster."""
        value = await self._replica.read(query)
        current_id = self._replica.status().cluster_id
        if current_id != self.cluster_id:
            raise Stale(f"the voters now belong to cluster {current_id}, not {self.cluster_id}")
        return value

    async def find_registered_digests(self, digests: Collection[str]) -> set[str]:
        """Return the subset of `digests` that the local copy of the cluster state lists."""
        return await self.read(lambda state: {digest for digest in digests if digest in state.artifacts})

    async def find_unregistered_digests(self, digests: Collection[str]) -> set[str]:
        """Return the subset of `digests` that the local copy of the cluster state does not list."""
        if not digests:
            return set()
        return await self.read(lambda state: {digest for digest in digests if digest not in state.artifacts})

    async def register_copies_and_return_unknown(self, digests: Sequence[str], holder: str) -> list[str]:
        """Return the digests that the cluster does not list, and register `holder` as storing all the others.

        The local state may be stale, for example on a partitioned node, so the check goes through the Raft log.
        """
        results = await self._replica.propose_all([AddHolder(digest, holder) for digest in digests])
        unknown = [
            digest
            for digest, result in zip(digests, results, strict=True)
            if isinstance(result, Rejected) and result.code == Code.NOT_FOUND
        ]
        if not unknown:
            return []
        await self._wait_for_leader_contact()
        listed = await self.find_registered_digests(unknown)
        return [digest for digest in unknown if digest not in listed]

    async def _wait_for_leader_contact(self) -> None:
        """Wait for the next contact with this cluster's leader, which shows that the cluster still exists."""
        start_s = self._clock.boot_s()
        while True:
            waited_s = self._clock.boot_s() - start_s
            if self._replica.status().contact_age_ms <= waited_s * 1000:
                return
            if waited_s > self._contact_timeout_s:
                raise Stale(f"no contact with the leader of cluster {self.cluster_id}; unlisted files are kept")
            await asyncio.sleep(POLL_S)

    async def read_metadata(self, digests: Sequence[str]) -> dict[str, ArtifactMetadata]:
        """Return the current metadata of the given files, omitting files that the cluster does not list."""
        records: dict[str, ArtifactMetadata] = {}
        for start in range(0, len(digests), READ_BATCH):
            batch = digests[start : start + READ_BATCH]
            records |= await self.read(partial(build_artifact_metadata_by_digest, self.cluster_id, batch))
        return records

    async def list_model_digests_stored_by(self, holder: str) -> list[str]:
        """Return the digests of the models and training states that a node or bucket stores."""
        return await self.read(partial(_list_models_and_states, holder))


def _list_models_and_states(holder: str, state: State) -> list[str]:
    digests: list[str] = []
    for (kind, _), entries in state.index.artifacts.items():
        if kind == TRAINING_STATE:
            digests += [digest for _, digest in entries]
    held = state.index.digests_by_holder.get(holder, ())
    return [digest for digest in (*digests, *state.models) if digest in held]

"""Determines whether a node is a voter, a follower or a learner. The data directory takes precedence over flags.

<data-dir>/raft/                 the Raft log of a voter, or of a learner that has not been promoted yet
<data-dir>/raft.removed-LOG/     the archived Raft log of a removed voter; the node is a follower
neither                          the node is a voter if --cluster lists it, otherwise a follower
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable, Mapping
from enum import StrEnum
from pathlib import Path

import msgspec

from executors.storage.addresses import is_loopback
from executors.storage.disk_errors import exists_or_raise
from executors.storage.durable_files import sync_directory, write_atomically
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import Member, SettingsError, format_host_port, voter_urls_from_state
from ringrift_cluster.config.node_settings import RaftTimingPreset
from ringrift_cluster.node.owner_access import create_local_token_if_needed
from ringrift_cluster.protocol.voters import Learner
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import JournalNeverWritten, RaftError
from ringrift_cluster.raft.options import WIDE, RaftLimits, RaftTiming, VoterConfig
from ringrift_cluster.raft.recovery import read_metadata
from ringrift_cluster.raft.voter_replica import RaftReplica
from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.security.tls import NodeTlsContexts
from statemachine.errors import UNDECODABLE
from statemachine.replica import ChangeRefused, Replica

_REMOVED = "raft.removed-"
_VOTERS_FILE = "voters.json"


class NodeRole(StrEnum):
    VOTER = "voter"
    FOLLOWER = "follower"
    #: A follower with its own Raft log, which the leader brings up to date before promoting the node to voter.
    LEARNER = "learner"


def determine_initial_role(config: NodeConfig) -> NodeRole:
    """Return the role in which the node starts. Raises RaftError if an existing Raft log cannot be read."""
    with contextlib.suppress(JournalNeverWritten):
        if exists_or_raise(DataDir(config.data_dir).journal_file):
            return NodeRole.LEARNER if read_metadata(config.data_dir).get("joining") else NodeRole.VOTER
    if any(config.data_dir.glob(f"{_REMOVED}*")) or not config.is_voter:
        return NodeRole.FOLLOWER
    return NodeRole.VOTER


def archive_raft_directory(data_dir: Path) -> Path:
    """Rename the Raft directory of a removed voter and return its new path. Raises OSError."""
    archive = data_dir / f"{_REMOVED}{read_metadata(data_dir).get('log_id', '')[:12]}"
    DataDir(data_dir).raft_dir.rename(archive)
    sync_directory(data_dir)
    return archive


def get_own_raft_address(config: NodeConfig) -> str:
    """Return the address at which other voters reach this node's Raft listener."""
    own_entry = next((m for m in config.voters if m.id == config.node_id), None)
    if own_entry is not None:
        return own_entry.raft_address
    return format_host_port(config.advertise_host, config.raft_port)


def save_voter_urls(data_dir: Path, urls: Mapping[str, str]) -> None:
    """Save the voters' URLs, because a removed voter's --cluster may list only itself. Raises OSError."""
    write_atomically(data_dir / _VOTERS_FILE, msgspec.json.encode(dict(urls)))


def load_known_voter_urls(config: NodeConfig) -> dict[str, str]:
    """Return the URLs of the other voters, from --cluster and from `save_voter_urls`. Raises SettingsError."""
    saved_urls: dict[str, str] = {}
    path = config.data_dir / _VOTERS_FILE
    try:
        saved_urls = msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    except FileNotFoundError:
        pass
    except UNDECODABLE as error:
        raise SettingsError(f"Cannot read the saved voter list {path} ({error}); delete the file.") from error
    urls = {**saved_urls, **{m.id: m.url for m in config.voters}}
    urls.pop(config.node_id, None)
    return urls


def get_initial_voter_urls(config: NodeConfig) -> dict[str, str]:
    """Return the voters that a follower contacts until it learns the current voter list. Raises SettingsError."""
    urls = load_known_voter_urls(config)
    if not urls:
        raise SettingsError(
            f"This node is a follower, but --cluster lists only {config.node_id}; add the address of a voter."
        )
    return urls


def voter_urls(replica: Replica, first: Iterable[Member]) -> dict[str, str]:
    """Return the URLs of the other voters from the cluster state, or from `first` if the state is not known yet."""
    state, own_id = replica.live_state(), replica.status().node_id
    urls = voter_urls_from_state(state) or {m.id: m.url for m in first}
    return {node: url for node, url in urls.items() if node != own_id}


def build_voter_config(config: NodeConfig, tls: NodeTlsContexts | None, *, joins: bool) -> VoterConfig:
    """Build this node's Raft configuration. If `joins` is true, the existing cluster's log defines the voters."""
    initial_voters = () if joins or config.node_id not in {m.id for m in config.voters} else config.voters
    secret = config.cluster_secret.get_secret_value() if config.cluster_secret else None
    if secret is None and not config.requires_tls:
        secret = create_local_token_if_needed(config)
    return VoterConfig(
        node_id=config.node_id,
        voters={m.id: m.raft_address for m in initial_voters},
        urls={m.id: m.url for m in initial_voters},
        fallback_addresses={m.id: m.raft_address for m in config.voters},
        data_dir=config.data_dir,
        bind=format_host_port(config.bind, config.raft_port),
        secret=secret.encode() if secret else None,
        server_tls=tls.raft_server_context if tls is not None else None,
        client_tls=tls.raft_client_context if tls is not None else None,
        allow_plaintext=config.tls_transition,
        timing=WIDE if config.network is RaftTimingPreset.WIDE else RaftTiming(),
        limits=RaftLimits.with_snapshot_interval(config.snapshot_every_entries),
    )


#: A follower shuts down if the cluster has listed it as a voter for this long while its Raft log is missing.
LOST_LOG_S = 10.0


class LearnerReplica:
    """The Raft replica of a learner. The leader brings it up to date and then promotes the node to voter."""

    def __init__(self, config: NodeConfig, log: RaftReplica | None = None) -> None:
        """Create the holder. `log` is the running Raft replica of a learner that was promoted to voter."""
        self._config = config
        self._starting = asyncio.Lock()
        self._lost_since_s: float | None = None
        self.log = log

    @property
    def is_voter(self) -> bool:
        """Whether the cluster has promoted the node to voter."""
        return self.log is not None and self.log.is_voter

    async def start(self, tls: NodeTlsContexts | None) -> RaftReplica:
        """Start the Raft replica, or restart it if it has halted, creating the log if needed. Raises ChangeRefused."""
        async with self._starting:
            if self.log is None or self.log.status().halted is not None:
                try:
                    self.log = await asyncio.to_thread(
                        RaftReplica.start, build_voter_config(self._config, tls, joins=True)
                    )
                except RaftError as error:
                    raise ChangeRefused(f"{self._config.node_id} cannot start its Raft log: {error}") from error
            return self.log

    def detach_raft_replica(self) -> RaftReplica | None:
        """Return the running Raft replica and give up ownership of it, so that the promoted voter can use it."""
        log, self.log = self.log, None
        return log

    async def start_if_eligible_as_voter(
        self, follower: FollowerReplica, tls: NodeTlsContexts | None, *, joined: bool
    ) -> Learner:
        """Check that this node can become a voter, and start its Raft replica. Raises ChangeRefused.

        `joined` is true if the node has only the permissions granted by a join token.
        """
        config = self._config
        status = follower.status()
        if not status.ready:
            raise ChangeRefused(
                f"{config.node_id} has not caught up with the Raft log (entry {status.applied} of {status.commit})"
            )
        if joined:
            raise ChangeRefused(
                f"{config.node_id} joined with a join token and cannot become a voter; start it with --auth-token-file"
            )
        certificate = tls.certificate if tls is not None else None
        if tls is not None and (certificate is None or not certificate.voter):
            raise ChangeRefused(
                f"{config.node_id} does not have a voter certificate; issue one "
                f"(`ringrift-node cluster certs issue {config.node_id} --voter`)"
            )
        if tls is None and config.cluster_secret is None and not is_loopback(config.bind):
            raise ChangeRefused(
                f"{config.node_id} needs a cluster secret to authenticate voters; start it with --cluster-secret-file"
            )
        log = await self.start(tls)
        return Learner(get_own_raft_address(config), config.url, log.log_id)

    def is_raft_log_missing(self, follower: FollowerReplica, now_s: float) -> bool:
        """Return whether the cluster lists this node as a voter although the corresponding Raft log is missing.

        The condition must hold for `LOST_LOG_S`, because a follower's state may predate the removal of the voter.
        """
        state, node = follower.live_state(), self._config.node_id
        voters = state.voters.voters if state is not None and follower.status().ready else ()
        own_entry = next((voter for voter in voters if voter.node == node), None)
        local_log_id = self.log.log_id if self.log is not None else ""
        if own_entry is None or own_entry.log_id == local_log_id:
            self._lost_since_s = None
            return False
        if self._lost_since_s is None:
            self._lost_since_s = now_s
        return now_s - self._lost_since_s >= LOST_LOG_S

"""The steps that complete a new cluster, which its first voter prints. They name files and contain no secret."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.voter_credentials import CredentialFiles

#: These files are outside the working directory, which may be a project that gets uploaded.
VOTER_JOIN_FILE = "~/ringrift-voter-join"
FOLLOWER_JOIN_FILE = "~/ringrift-follower-join"


def format_setup_steps(config: NodeConfig, preparations: Sequence[str]) -> str:
    """Return the steps. `preparations` are the shell commands that connect a terminal to the cluster."""
    lines = [
        f"Voter {config.node_id} has created the cluster's CA and root token. To complete the cluster:",
        *_list_voter_steps(config),
        f"  On {config.advertise_host}, in another terminal:",
        *(f"    {command}" for command in (*preparations, "ringrift-node status")),
        "To add followers:",
        f"  On {config.advertise_host}:",
        f"    (umask 077; ringrift-node nodes join-command --env > {FOLLOWER_JOIN_FILE})",
        f"  Copy {FOLLOWER_JOIN_FILE} to each follower as {FOLLOWER_JOIN_FILE}",
        "  On each follower:",
        f"    ringrift-node serve --join-file {FOLLOWER_JOIN_FILE}",
    ]
    return "\n" + "\n".join(lines) + "\n\n"


def _list_voter_steps(config: NodeConfig) -> Iterator[str]:
    others = [voter for voter in config.voters if voter.id != config.node_id]
    if not others:
        return
    path = shlex.quote(str(CredentialFiles(config.data_dir).join_value))
    hosts = " and ".join(dict.fromkeys(voter.host for voter in others))
    yield f"  Copy the secret file {path} to {hosts} as {VOTER_JOIN_FILE}"
    # A machine behind NAT cannot find itself in the list, so each command names its voter.
    for voter in others:
        options = shlex.join(["--cluster", ",".join(config.cluster), "--node-id", voter.id])
        yield f"  On {voter.host}:"
        yield f"    ringrift-node serve {options} --join-file {VOTER_JOIN_FILE}"

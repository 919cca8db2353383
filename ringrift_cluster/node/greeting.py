"""The greeting that a node prints when it runs on a terminal."""

from __future__ import annotations

import sys
from contextlib import suppress

from ringrift_cluster import __version__
from ringrift_cluster.client.defaults import DEFAULT_API
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE
from ringrift_cluster.connections.peer_user import can_identify_peers
from ringrift_cluster.node.owner_access import admits_only_owner


def print_greeting_on_terminal(config: NodeConfig, role: str) -> None:
    # A node keeps running after its terminal has been closed.
    with suppress(OSError):
        if sys.stderr.isatty():
            sys.stderr.write(format_greeting(config, role))


def format_greeting(config: NodeConfig, role: str) -> str:
    token_note = " (asks for an API token)" if config.auth_token else ""
    if admits_only_owner(config) and not can_identify_peers():
        token_note = f" (asks for the token in {LOCAL_TOKEN_FILE})"
    api_option = "" if config.url == DEFAULT_API else f" --api {config.url}"
    lines = [
        f"ringrift-cluster {__version__}: node {config.node_id} is running as a {role}.",
        f"  Dashboard  {config.url}{token_note}",
        f"  Data       {config.data_dir}",
        f"  Progress   ringrift-node status{api_option}",
        f"Press Ctrl-C to stop the node{' and its jobs' if config.stop_jobs else '. Its jobs then keep running'}.",
    ]
    return "\n" + "\n".join(lines) + "\n\n"

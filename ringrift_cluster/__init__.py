"""The server: Raft, HTTP API, command line, client, the leader's controllers, and the node made of them."""

import statemachine as statemachine  # it finds modules by the names that they had before

__version__ = "0.4.0"

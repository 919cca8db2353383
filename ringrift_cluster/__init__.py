"""The server package: Raft, the HTTP API, the CLI, the client, the controllers, and the node that runs them."""

import statemachine as statemachine  # it finds modules by the names that they had before

__version__ = "0.5.0"

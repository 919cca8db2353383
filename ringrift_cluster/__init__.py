"""The server package: Raft, the HTTP API, the CLI, the client, the controllers, and the node that runs them."""

try:
    import statemachine as statemachine  # it finds modules by the names that they had before
except ImportError:
    pass  # The command line and the client explain the cause. See `compat.package_conflicts`.

__version__ = "0.10.0"

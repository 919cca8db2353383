"""The tests of this extension's commands use the command-line fixtures of the core."""

from tests.ringrift_cluster.cli.conftest import cli, server, url, voter

__all__ = ["cli", "server", "url", "voter"]

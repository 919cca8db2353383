"""Lets the commands that use a trained model work after `train` has stopped its node."""

from __future__ import annotations

from functools import cached_property

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import DEFAULT_API


class LocalRunContext(CliContext):
    """A context whose client reaches this user's local run, unless a cluster is configured."""

    @cached_property
    def client(self) -> Client:
        api = self.api
        if api == DEFAULT_API:
            # Imported here because the node's settings and its Raft log load slowly.
            from ringrift_cluster.cli.commands.train.cluster import reach_local_run

            api = self._open.enter_context(reach_local_run(self))
        call = CliContext(api, token=self.token, token_file=self.token_file)
        return self._open.enter_context(call.connect())

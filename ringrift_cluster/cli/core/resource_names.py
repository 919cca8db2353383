"""Lists the names of a cluster's resources, for shell completion and for suggestions after a typing error."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from click.shell_completion import (
    CompletionItem,
)

from ringrift_cluster.client import Client
from ringrift_cluster.compat.cli_names import standard_setting
from ringrift_cluster.protocol.branches import BranchFilter
from ringrift_cluster.protocol.models import ModelFilter
from ringrift_cluster.protocol.work import WorkFilter

#: only the newest work items and models are listed
MAX_NAMES = 200


def _models(client: Client, config: str) -> Iterable[CompletionItem[str]]:
    """The generations of a config, or the first digits of all models."""
    for row in client.models(ModelFilter(config=config, limit=MAX_NAMES)).models:
        yield CompletionItem(f"g{row.generation}" if config else row.digest[:12], help=row.status)


#: what there is of each kind
KINDS: dict[str, Callable[[Client, str], Iterable[str | CompletionItem[str]]]] = {
    "node": lambda client, _: (row.peer for row in client.peers().peers),
    "item": lambda client, _: (row.spec.work for row in client.work_list(WorkFilter(limit=MAX_NAMES)).items),
    "config": lambda client, _: client.elo().configs,
    "model": _models,
    "setting": lambda client, _: (standard_setting(row.name) for row in client.settings().settings),
    "template": lambda client, _: (
        name.removeprefix("template/")
        for row in client.settings().settings
        if (name := row.name).startswith("template/")
    ),
    "branch": lambda client, config: (row.name for row in client.branches(BranchFilter(config=config)).branches),
    "project": lambda client, _: (row.name for row in client.projects().projects),
    "version": lambda client, _: (
        CompletionItem(row.version.digest[:12], help=row.version.commit[:10])
        for project in client.projects().projects
        for row in project.versions
    ),
}

"""Lists the names of a cluster's resources, for shell completion and for suggestions after a typing error."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from click.shell_completion import (
    CompletionItem,
)

from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.client import Client
from ringrift_cluster.compat.cli_names import setting_display_name
from ringrift_cluster.protocol.branches import BranchFilter
from ringrift_cluster.protocol.models import ModelFilter
from ringrift_cluster.protocol.work import WorkFilter

#: Maximum number of work items and models to list, newest first.
MAX_NAMES = 200


def _list_model_completions(client: Client, config: str) -> Iterable[CompletionItem[str]]:
    """Yield the generation names of a config's models, or digest prefixes of all models if `config` is empty."""
    for row in client.models(ModelFilter(config=config, limit=MAX_NAMES)).models:
        yield CompletionItem(f"g{row.generation}" if config else row.digest[:12], help=row.status)


#: For each resource kind, a function that lists the existing names.
KINDS: dict[str, Callable[[Client, str], Iterable[str | CompletionItem[str]]]] = {
    "node": lambda client, _: (row.peer for row in client.peers().peers),
    "item": lambda client, _: (row.spec.work for row in client.work_list(WorkFilter(limit=MAX_NAMES)).items),
    "config": lambda client, _: fetch_config_names(client),
    "model": _list_model_completions,
    "test": lambda client, _: (row.name for row in client.tests(limit=MAX_NAMES).tests),
    "match": lambda client, _: (row.match for row in client.matches(limit=1000).matches),
    "setting": lambda client, _: (setting_display_name(row.name) for row in client.settings().settings),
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

"""Lists the configs and branches that a cluster knows, including those that have only results."""

from __future__ import annotations

from ringrift_cluster.client import Client


def fetch_config_names(client: Client, config: str = "") -> list[str]:
    """Return all names, or only `config`. Raises NotFound if that config is unknown."""
    # Unlike the rankings, this response neither waits for the fit of a long history nor grows with it.
    return list(client.champion_history(config=config, limit=1).configs)

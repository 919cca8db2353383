"""Generates the pages of docs/reference/ that describe the code. Run `make reference` to update them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from tests.docs.reference import client, commands, learner, monitoring, project_file, rest_api, settings

DIRECTORY = Path(__file__).resolve().parents[3] / "docs" / "reference"
NOTICE = "<!-- Generated from the code by `make reference`. Do not edit. -->"
#: For each file, the function that yields its Markdown blocks.
PAGES: dict[str, Callable[[], Iterator[str]]] = {
    **commands.PAGES,
    "node-configuration.md": settings.node_page,
    "cluster-settings.md": settings.cluster_page,
    "ringrift-toml.md": project_file.page,
    "learner-parameters.md": learner.page,
    "rest-api.md": rest_api.page,
    "python-client.md": client.page,
    "metrics.md": monitoring.metrics_page,
    "alerts.md": monitoring.alerts_page,
    "events.md": monitoring.events_page,
}


def render(name: str) -> str:
    """Return the text of a page. Raises MissingDescriptionError."""
    title, *blocks = PAGES[name]()
    return "\n\n".join([title, NOTICE, *blocks]) + "\n"

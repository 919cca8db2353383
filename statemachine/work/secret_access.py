"""Decides which secret values a node may read."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.cluster.masked_errors import get_variables_of_item
from statemachine.secret_values import find_secret_ids
from statemachine.state import State


def list_secret_ids_of_node(state: State, node: str) -> set[str]:
    """Return the secrets of the programs that a node runs.

    These are its unfinished jobs, those of its SSH hosts, and the `show` and `play` stages, which any node can be asked
    to run outside the queue.
    """
    if node not in state.peers:
        return set()
    machines = (node, *state.hosts_of_gateway(node))
    jobs = (state.jobs[job] for name in machines for job in state.index.live_jobs.get(name, ()))
    # Any node's token can claim any item, and a claimed job does not run the item's template.
    items = [state.work[job.work] for job in jobs if not job.claim]
    templates = filter(None, map(state.template, _iterate_interactive_template_names(state)))
    environments = [*(get_variables_of_item(state, item) for item in items), *(template.env for template in templates)]
    return find_secret_ids(text for variables in environments for text in variables.values())


def _iterate_interactive_template_names(state: State) -> Iterator[str]:
    names = {stage.template for config in state.configs().values() for stage in (config.show, config.play) if stage}
    yield from names
    # A match between two code versions runs the `play` stage as it was when the test started.
    yield from (pinned.name for pinned in state.pinned_templates.values() if pinned.source in names)

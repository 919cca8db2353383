"""`ProgramFailureTracker`: reports the templates and code versions that cannot run on a node, so the scheduler avoids
them.

A template whose directory or executable is missing is reported until the path exists or the template changes. If
recovery cannot be detected, as with a failed build, one work item is retried with exponential backoff. A code version
whose archive could not be fetched is retried as soon as another node has a copy.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from executors.backoff import Backoff
from executors.jobs.job_secrets import mask_node_secrets
from statemachine import queries
from statemachine.queries import ResolvedInput
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import MAX_PROGRAMS

#: The delay before a failed template or code version is retried.
RETRY_BACKOFF = Backoff(60.0, 14_400.0)
#: Maximum length of a reported reason. An installer's error has its remedy at the end.
MAX_CHARS = 1000


@dataclass(slots=True)
class UnrunnableProgramRecord:
    """The reason why a template or code version cannot run on this node, and when to retry it."""

    reason: str
    template: Template | None
    #: The problem is resolved as soon as any of these paths exists.
    paths: Sequence[str]
    earlier_failures: int
    retry_at_s: float


class ProgramFailureTracker:
    """Tracks the programs that cannot run on this node. Use it only from the agent's event loop.

    `on_failure` is called after each new failure, which should be sent to the cluster immediately.
    """

    def __init__(self, on_failure: Callable[[], None] = lambda: None) -> None:
        self._on_failure = on_failure
        #: Failures by template name or version digest. An entry is kept after `retry_at_s`, because it holds the
        #: failure count.
        self._program_failures: dict[str, UnrunnableProgramRecord] = {}
        #: For each version that could not be fetched, by digest: the nodes that were known to store it.
        self._failed_sources: dict[str, set[str]] = {}

    def record_failure(
        self,
        name: str,
        reason: str,
        now_s: float,
        template: Template | None = None,
        paths: Sequence[str] = (),
        *,
        lasting: bool = False,
    ) -> None:
        """Record that a template or version cannot run here. With `lasting`, retry only after a change on the node."""
        previous = self._program_failures.get(name)
        if previous is not None and now_s < previous.retry_at_s:
            return  # Concurrent jobs that fail for the same reason count as one failure.
        failure_count = previous.earlier_failures + 1 if previous is not None else 0
        retry_at_s = math.inf
        if not lasting:
            retry_at_s = now_s + RETRY_BACKOFF.compute_delay_s(failure_count + 1)
        self._program_failures[name] = UnrunnableProgramRecord(
            mask_node_secrets(reason)[:MAX_CHARS], template, paths, failure_count, retry_at_s
        )
        self._on_failure()

    def record_fetch_failure(self, packed: ResolvedInput) -> None:
        """Record that a code version could not be fetched from any of its sources."""
        self._failed_sources[packed.digest] = _list_nodes_serving_code_archive(packed)

    def allow_refetch_from_new_sources(self, state: State) -> None:
        """Cancel the retry delay of each code version that has gained a source since its fetch failed."""
        for digest, previous_sources in list(self._failed_sources.items()):
            current_sources = _list_nodes_serving_code_archive(queries.resolve_input(state, "", digest))
            self._failed_sources[digest] = current_sources
            if current_sources - previous_sources:
                del self._failed_sources[digest]
                self._program_failures.pop(digest, None)

    def list_current_failures(self, now_s: float) -> dict[str, str]:
        """Return the failure reason of each template and code version that currently cannot run on this node."""
        return {
            name: failure.reason
            for name, failure in sorted(self._program_failures.items())
            if now_s < failure.retry_at_s
        }

    def clear_resolved_failures(self, templates: Mapping[str, Template]) -> None:
        """Clear failures whose missing path now exists or whose template has changed. Blocking and thread-safe."""
        for name, failure in list(self._program_failures.items()):
            changed = failure.template is not None and templates.get(name) != failure.template
            if changed or any(map(os.path.exists, failure.paths)):
                self._program_failures.pop(name, None)


def limit_program_status(status: dict[str, str], state: State) -> dict[str, str]:
    """Return as many entries as a heartbeat can hold, preferring the programs that new jobs run.

    A node keeps its builds and failures after a project has stopped listing their version.
    """
    if len(status) <= MAX_PROGRAMS:
        return status
    projects = state.projects().values()
    selected_versions = {project.selected for project in projects}
    listed_versions = {version.digest for project in projects for version in project.versions}

    def rank_program(name: str) -> tuple[bool, bool, bool]:
        is_current = name in selected_versions or state.template(name) is not None
        # Without the report of a failure, the scheduler would keep sending jobs that this node cannot run.
        return is_current, name in listed_versions, bool(status[name])

    return {name: status[name] for name in sorted(status, key=rank_program, reverse=True)[:MAX_PROGRAMS]}


def _list_nodes_serving_code_archive(packed: ResolvedInput) -> set[str]:
    return {node for node, _ in (*packed.holders, *packed.store_nodes)}

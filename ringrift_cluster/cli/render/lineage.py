"""Formats the provenance of a model or of a work item's outputs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from executors.text.plurals import format_count
from ringrift_cluster.cli.render.format import format_duration, shorten_digest
from ringrift_cluster.cli.render.money import format_cost
from statemachine.clock import ClusterClock
from statemachine.schema.models import Cost, Derivation, Source, Window
from statemachine.settings.projects import DIRTY


def format_provenance_lines(
    value: Derivation, names: Mapping[str, str], finished_at_ms: int, currency: str, clock: ClusterClock
) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each known part of a derivation.

    `names` maps model digests to display names. `finished_at_ms` is the time at which the job finished.
    """
    versions = value.window.versions if value.window is not None else ()
    labels = build_code_version_labels(
        {**{version.name: version.commit for version in versions}, value.version: value.commit}
    )
    if value.version:
        yield "code", labels[value.version]
    if value.window is not None:
        yield "games", describe_training_window(value.window, finished_at_ms, clock)
        yield "played by", _format_game_sources(value.window.models, {**names, "": "no model"})
        if {version.name for version in versions} - {"", value.version}:
            count = f"games from {len(versions)} versions: " if len(versions) > 1 else ""
            yield "versions", count + _format_game_sources(versions, {**labels, "": "unknown version"})
    if value.state:
        yield "state", f"continued from {shorten_digest(value.state)}"
    if value.torch:
        yield "torch", value.torch
    yield "machine", f"{value.node} ({value.device}): {describe_machine_cost(value.cost, currency)}"


def describe_training_window(window: Window, finished_at_ms: int, clock: ClusterClock) -> str:
    """Describe the number of games in a training window and their age at `finished_at_ms`."""
    job_age_ms = clock.compute_age_ms(finished_at_ms)
    newest = format_duration(clock.compute_age_ms(window.newest_ms) - job_age_ms)
    oldest = format_duration(clock.compute_age_ms(window.oldest_ms) - job_age_ms)
    age = f"{newest} old" if newest == oldest else f"{newest} to {oldest} old"
    return f"{window.games:,} in {format_count(window.files, 'file')}, {age}"


def build_code_version_labels(commits: Mapping[str, str]) -> dict[str, str]:
    """Return a label for each code version, given its commit. The digest is appended where labels would collide."""
    texts = {name: format_code_version(name, commit) for name, commit in commits.items()}
    label_counts = Counter(texts.values())
    return {
        name: f"{text} ({shorten_digest(name)})" if label_counts[text] > 1 else text for name, text in texts.items()
    }


def format_code_version(version: str, commit: str) -> str:
    """Return the Git name of a code version, or the digest prefix of its archive if it has no commit."""
    changed = " + changes" if commit.endswith(DIRTY) else ""
    name = commit or version
    return f"{name if ' ' in name else name[:12]}{changed}"


def describe_machine_cost(cost: Cost, currency: str) -> str:
    """Describe the machine time used, and its cost where prices are known."""
    text = f"{format_duration(cost.machine_ms)} of machine time"
    if not (amount := format_cost(cost)):
        return text
    return f"{text}, {amount} {currency}" + (
        f" and {format_duration(cost.unpriced_ms)} without a price" if cost.unpriced_ms else ""
    )


def _format_game_sources(sources: tuple[Source, ...], names: Mapping[str, str]) -> str:
    game_counts = [(names.get(source.name) or shorten_digest(source.name), source.games) for source in sources]
    return (
        ", ".join(f"{name} ({games:,})" for name, games in game_counts) if len(game_counts) > 1 else game_counts[0][0]
    )

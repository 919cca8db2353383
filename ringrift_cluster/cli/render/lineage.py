"""How commands tell where a model or the files of an item come from."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from ringrift_cluster.cli.render.format import many, short, span
from statemachine.schema.models import Cost, Derivation, Source, Window
from statemachine.settings.projects import DIRTY

HOUR_MS = 3_600_000


def lines_about(value: Derivation, names: Mapping[str, str], made_ms: int) -> Iterator[tuple[str, str]]:
    """A name and a text for each thing that is known. `names` are those of models; `made_ms` is the end of the job."""
    versions = value.window.versions if value.window is not None else ()
    labels = version_labels({**{one.name: one.commit for one in versions}, value.version: value.commit})
    if value.version:
        yield "code", labels[value.version]
    if value.window is not None:
        yield "games", games_text(value.window, made_ms)
        yield "played by", _sources(value.window.models, {**names, "": "no model"})
        if {one.name for one in versions} - {"", value.version}:
            yield "versions", versions_text(len(versions)) + _sources(versions, {**labels, "": "an unknown one"})
    yield "machine", f"{value.node} ({value.device}): {cost_text(value.cost)}"


def versions_text(count: int) -> str:
    return f"games of {count} versions: " if count > 1 else ""


def games_text(window: Window, made_ms: int) -> str:
    """How many games, and how old they were."""
    newest, oldest = (span(made_ms - at_ms) for at_ms in (window.newest_ms, window.oldest_ms))
    age = f"{newest} old" if newest == oldest else f"{newest} to {oldest} old"
    return f"{window.games:,} in {many(window.files, 'file')}, {age}"


def version_labels(commits: Mapping[str, str]) -> dict[str, str]:
    """What people call versions, given with their commits: with the digest where two would be called alike."""
    texts = {name: version_text(name, commit) for name, commit in commits.items()}
    often = Counter(texts.values())
    return {name: f"{text} ({short(name)})" if often[text] > 1 else text for name, text in texts.items()}


def version_text(version: str, commit: str) -> str:
    """What git calls a version, else the first digits of its packed file."""
    changed = " + changes" if commit.endswith(DIRTY) else ""
    name = commit or version
    return f"{name if ' ' in name else name[:12]}{changed}"


def cost_text(cost: Cost) -> str:
    """Machine time, and what it cost as far as prices are known."""
    text = f"{span(cost.machine_ms)} of machine time"
    if not (cents := cents_text(cost)):
        return text
    return f"{text}, {cents} cents" + (f" and {span(cost.unpriced_ms)} without a price" if cost.unpriced_ms else "")


def cents_text(cost: Cost) -> str:
    """Empty where no price is known."""
    if cost.unpriced_ms >= cost.machine_ms:
        return ""
    cents = cost.cent_ms / HOUR_MS
    return f"{cents:,.0f}" if cents >= 10 or not cents else f"{cents:.2g}"


def _sources(sources: tuple[Source, ...], names: Mapping[str, str]) -> str:
    named = [(names.get(one.name) or short(one.name), one.games) for one in sources]
    return ", ".join(f"{name} ({games:,})" for name, games in named) if len(named) > 1 else named[0][0]

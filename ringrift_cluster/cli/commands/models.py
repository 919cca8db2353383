"""Commands for trained models."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path, PurePosixPath
from typing import Annotated

import msgspec

from ringrift_cluster.cli.core.checks import ForceConfig, refuse_mistyped_configs
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import (
    DEFAULT_REASON,
    EXIT_NOT_FOUND,
    EXIT_USAGE,
    CliCall,
    Config,
    Limit,
    OfConfig,
    Reason,
    fail,
    note_unknown,
)
from ringrift_cluster.cli.render.format import ago, pairs, short
from ringrift_cluster.cli.render.lineage import lines_about
from ringrift_cluster.cli.render.output import outcome_line
from ringrift_cluster.protocol.models import ModelFilter, ModelQuery, ModelView, Remade, Remaking
from statemachine.models.registry import failed_tests_of, model_of
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import Model, ModelStatus
from statemachine.tallies import score_of


class Fetched(msgspec.Struct, frozen=True):
    """A model that was written to a file."""

    file: str
    digest: str
    generation: int
    size_bytes: int


OfStatus = Annotated[str, Option(help="candidate, champion, former or rejected.")]

app = Group(help="Trained models.")


@app.command("list")
def model_list(call: CliCall, config: OfConfig = "", status: OfStatus = "", limit: Limit = 50) -> None:
    """List models, newest first, as `models` alone does."""
    found = call.client.models(ModelFilter(config=config, status=status, limit=limit))
    columns = "config generation status model=digest made=created_at_ms:ago promoted=promoted_at_ms:ago parent evidence"
    call.emit_list(found, columns, {"evidence": _evidence}, config=config)


def _evidence(row: Model) -> str:
    """Why a model has its status, or why a candidate was not tested."""
    if (failed := failed_tests_of(row)) is not None:
        return f"not tested: {failed.reason}"
    if row.evidence is None:
        return ""
    source = f"{row.evidence.kind} {row.evidence.gauntlet}".rstrip()
    return f"{source}: {row.evidence.note or f'{row.evidence.games} games'}"


Named = Annotated[
    list[str], Argument(help="g12, champion, or the first digits of its sha256; before it its config.", names="model")
]


def _named(words: list[str]) -> tuple[str, str]:
    """The config, if it is given, and the model of `hex8_2p g12`. Exits with a sentence for more words."""
    if len(words) > 2:
        raise fail(f"{' '.join(words)!r} is no model; write g12, or hex8_2p g12.", EXIT_USAGE)
    return (words[0] if words[1:] else ""), words[-1]


@app.command("show", config_first=True)
def show(call: CliCall, model: Named) -> None:
    """Show where a model comes from, and why it was promoted.

    Its code, parameters, games, parent, machine time, and its test.
    """
    config, name = _named(model)
    found = call.client.model(name, ModelQuery(config=config))
    call.emit(found, lambda value: _origin(value, call.client.raft_state().clock_ms))


def _origin(value: ModelView, now_ms: int) -> Iterable[str]:
    row = value.model
    promoted = f", promoted {ago(row.promoted_at_ms, now_ms)}" if row.promoted_at_ms else ""
    parent = f" from {value.names.get(row.parent, short(row.parent))}" if row.parent else ""
    made = "trained" if row.work else "brought here"
    kept = "; it is kept" if row.kept else ""
    yield (
        f"{row.config} g{row.generation} is {_STATUS[row.status]}{promoted}, "
        f"{made} {ago(row.created_at_ms, now_ms)}{parent}{kept}"
    )
    lines = [("sha256", row.digest)]
    if value.derivation is not None:
        lines += lines_about(value.derivation, value.names, row.created_at_ms)
        lines.append(("template", f"{value.derivation.template} {pairs(value.derivation.params)}".strip()))
    test = next((one for one in value.gauntlets if row.evidence and one.spec.gauntlet == row.evidence.gauntlet), None)
    lines.append(("test", _result(test, value.names) if test is not None else _evidence(row)))
    if value.missing:
        lines.append(("again", f"it cannot be made again: {value.missing}"))
    for name, text in lines:
        if text:
            yield f"  {name:<10} {text}"


_STATUS = {
    ModelStatus.CANDIDATE: "a candidate",
    ModelStatus.CHAMPION: "the champion",
    ModelStatus.FORMER: "a former champion",
    ModelStatus.REJECTED: "rejected",
}


def _result(test: Gauntlet, names: dict[str, str]) -> str:
    """How a test came out, from the side of the candidate."""
    won, drawn, lost = score_of(test.tally)
    opponent = names.get(model_of(test.spec.opponent), test.spec.opponent)
    return f"{test.status} against {opponent}: {won} won, {drawn} drawn, {lost} lost ({test.spec.gauntlet})"


@app.command("keep", config_first=True)
def keep(call: CliCall, model: Named) -> None:
    """Keep a model and what making it again needs.

    That is its games, its parent and the version of its code.
    """
    _keep(call, model, keep=True)


@app.command("release", config_first=True)
def release(call: CliCall, model: Named) -> None:
    """Keep a model no longer than others."""
    _keep(call, model, keep=False)


def _keep(call: CliCall, words: list[str], *, keep: bool) -> None:
    config, name = _named(words)
    call.client.keep_model(name, config, keep=keep)
    found = call.client.model(name, ModelQuery(config=config))
    call.emit(found, _kept)


def _kept(value: ModelView) -> Iterable[str]:
    row = value.model
    yield f"{row.config} g{row.generation} is {'kept' if row.kept else 'kept no longer than others'}"
    if row.kept and value.missing:
        yield f"it cannot be made again: {value.missing}"


@app.command("reproduce", config_first=True)
def reproduce(
    call: CliCall,
    model: Named,
    candidate: Annotated[bool, Option("--candidate", help="Test the new model like every other candidate.")] = False,
) -> None:
    """Train a model again, as it was trained.

    With the same code, template, parameters, inputs and seed.

    The loop of its config takes no notice. The new model is only a file, unless --candidate is given.
    """
    config, name = _named(model)
    call.emit(call.client.reproduce(Remaking(model=name, config=config, candidate=candidate)), _remade)


def _remade(value: Remade) -> Iterable[str]:
    yield f"{value.work_id} is {value.status}"
    yield from value.notes


@app.command("get")
def get(
    call: CliCall,
    config: Config,
    model: Annotated[
        str, Argument(help="g12, or the first digits of its sha256; else the champion.", names="model")
    ] = "",
    out: Annotated[Path | None, Option(help="The file to write; else CONFIG-GENERATION here.")] = None,
) -> None:
    """Write the champion of a config, or another model, to a file."""
    row = call.client.model(model or "champion", ModelQuery(config=config)).model
    ending = "".join(PurePosixPath(call.client.artifact(row.digest).artifact.name).suffixes[-1:])
    file = out or Path(f"{config}-g{row.generation}{ending}")
    size = call.client.download(row.digest, file)
    call.emit(Fetched(str(file), row.digest, row.generation, size), lambda found: [f"{file}: g{found.generation}"])


@app.command("add")
def add(
    call: CliCall,
    config: Config,
    file: Annotated[Path, Argument(help="The file of a model that was made elsewhere.")],
    force: ForceConfig = False,
) -> None:
    """Bring a model into the cluster. It is a candidate, and is tested like one that was trained here."""
    if not file.is_file():
        raise fail(f"{file} is no file.", EXIT_USAGE)
    refuse_mistyped_configs(call.client, [config], force=force)
    digest = call.client.upload(file, kind="model", config=config)
    row = call.client.model(digest).model
    call.emit(row, lambda found: [f"{short(found.digest)} is {found.status} g{found.generation} of {config}"])


@app.command("promote")
def promote(
    call: CliCall,
    config: Config,
    model: Annotated[
        str,
        Argument(
            help="A candidate or a rejected model: g12, or the first digits of its sha256.",
            names="model",
        ),
    ],
    reason: Reason = DEFAULT_REASON,
) -> None:
    """Make a model the champion, whatever the result of its tests.

    The reason is kept with the model and in the event. A former champion returns with `models rollback`.
    """
    done = call.client.promote(config, model, reason)
    call.emit(done, outcome_line(f"{short(done.result['model'])} is the champion of {config}"))


@app.command("rollback")
def rollback(
    call: CliCall,
    config: Config,
    reason: Reason = DEFAULT_REASON,
    model: Annotated[
        str,
        Argument(
            help="A former champion: g12, or the first digits of its sha256; else the one before.",
            names="model",
        ),
    ] = "",
) -> None:
    """Undo the last promotion, or go back to a former champion."""
    if not model:
        former = call.client.models(ModelFilter(config=config, status=ModelStatus.FORMER, limit=1000)).models
        if not former:
            note_unknown(call.client, config)
            raise fail(f"{config} has no former champion.", EXIT_NOT_FOUND)
        model = max(former, key=lambda row: row.promoted_at_ms).digest
    done = call.client.rollback(config, model, reason)
    call.emit(done, outcome_line(f"{short(done.result['model'])} is the champion of {config}"))

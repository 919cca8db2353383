"""Commands for trained models."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import msgspec

from executors.game_records import formats
from executors.storage import directory_archive
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.cli.commands.downloads import emit_download_result, is_stream, open_download_destination
from ringrift_cluster.cli.commands.train.local_run import LocalRunContext
from ringrift_cluster.cli.core.checks import refuse_unknown_config
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.default_config import OptionalConfig, choose_config_and_model
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.player_names import fetch_model_name, fetch_player_names
from ringrift_cluster.cli.core.shared_options import DEFAULT_REASON, Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.render.champions import format_period, format_period_start
from ringrift_cluster.cli.render.configs import format_head
from ringrift_cluster.cli.render.format import format_age, format_key_values, shorten_digest
from ringrift_cluster.cli.render.lineage import format_provenance_lines
from ringrift_cluster.cli.render.table import Cells
from ringrift_cluster.client import Client, ClientError, NotFound
from ringrift_cluster.client.operations.outputs import extract_full_file_extension
from ringrift_cluster.client.operations.transfers import deliver_artifact
from ringrift_cluster.protocol.base import ALL_ROWS
from ringrift_cluster.protocol.models import ChampionChanged, ModelFilter, ModelQuery, ModelView, Remade, Remaking
from statemachine.clock import ClusterClock
from statemachine.models.registry import get_failed_gauntlets_of_candidate, participant_model_digest
from statemachine.models.rejections import was_skipped
from statemachine.models.training_line import OFF_LINE
from statemachine.schema.champions import ROLLBACK_CAUSES
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import Model, ModelStatus
from statemachine.tallies import wins_draws_losses


class DownloadedModel(msgspec.Struct, frozen=True):
    """A model that was written to a file."""

    file: str
    digest: str
    generation: int
    size_bytes: int
    #: Whether the file already was this model.
    unchanged: bool


OfStatus = Annotated[str, Option(help="Filter by status: candidate, champion, former or rejected.")]

#: The digests must fit into one URL.
MODELS_PER_SEARCH = 50

app = Group(help="Manage trained models.")


@app.command("list")
def list_models(call: CliContext, config: OfConfig = "", status: OfStatus = "", limit: Limit = 50) -> None:
    """List models, newest first (the default subcommand)."""
    page = call.client.models(ModelFilter(config=config, status=status, limit=limit))
    clock = ClusterClock() if call.as_json else fetch_clock(call.client)
    promotions: dict[str, str] = {}
    rollbacks: dict[str, str] = {}
    for period in page.periods:
        if period.cause in ROLLBACK_CAUSES:
            rollbacks[period.model] = format_period_start(period, clock)
        else:
            promotions.setdefault(period.model, format_period_start(period, clock))
    rows = [] if call.as_json else page.models
    names = fetch_player_names(call.client, ((row.config, model) for row in rows for model in (row.digest, row.parent)))
    ratings = _fetch_ratings(call.client, config, [row.digest for row in rows])
    cells: Cells = {
        "model": lambda row: names[row.config, row.digest],
        "status": lambda row: ("skipped" if was_skipped(row) else row.status) + (", pinned" if row.kept else ""),
        "elo": lambda row: ratings.get(row.digest),
        "promoted": lambda row: promotions.get(row.digest, ""),
        "restored": lambda row: rollbacks.get(row.digest, ""),
        "parent": lambda row: names[row.config, row.parent],
        "evidence": _explain_model_status,
    }
    restored_column = "restored" if rollbacks else ""
    columns = (
        f"config model status elo:z,.0f created=created_at_ms:ago promoted {restored_column} +parent +digest +evidence"
    )
    untested = next(filter(get_failed_gauntlets_of_candidate, rows), None)
    note = f"{untested.config} g{untested.generation} was {_explain_model_status(untested)}" if untested else ""
    call.emit_list(page, columns, cells, note.partition("\n")[0], config=config, empty="no models")


def _fetch_ratings(client: Client, config: str, digests: list[str]) -> dict[str, float]:
    """Return the ratings of those models that have played, by digest."""
    chunks = (digests[start : start + MODELS_PER_SEARCH] for start in range(0, len(digests), MODELS_PER_SEARCH))
    tables = [client.search_models(models=",".join(chunk), limit=len(chunk)) for chunk in chunks]
    return {row.digest: row.rating.elo for table in tables for row in table.rows if row.rating and row.rating.games}


def _explain_model_status(row: Model) -> str:
    """Explain why a model has its status, or why a candidate was not tested."""
    if (failed := get_failed_gauntlets_of_candidate(row)) is not None:
        return f"not tested: {failed.reason}"
    if row.evidence is None:
        return ""
    if was_skipped(row) or row.evidence.kind == OFF_LINE.kind:
        return row.evidence.note
    source = f"{row.evidence.kind} {row.evidence.gauntlet}".rstrip()
    return f"{source}: {row.evidence.note or f'{row.evidence.games} games'}"


ModelArgument = Annotated[
    list[str], Argument(help="Optional config, then the model: g12, champion, or a SHA-256 prefix.", names="model")
]


def _split_model_argument(words: list[str]) -> tuple[str, str]:
    """Split arguments such as `hex8_2p g12` into an optional config and a model. Exit if there are more than two."""
    if len(words) > 2:
        raise fail(
            f"invalid model {' '.join(words)!r}: expected [CONFIG] MODEL, such as g12 or othello g12.", EXIT_USAGE
        )
    return (words[0] if words[1:] else ""), words[-1]


@app.command("show", config_first=True)
def show_model(call: CliContext, model: ModelArgument) -> None:
    """Show a model's provenance and why it was promoted.

    The output includes the model's code version, parameters, games, parent, machine time and gating test, and every
    period in which it was champion. A config without a model stands for its champion.
    """
    config, name = _split_model_argument(model)
    try:
        view = call.client.model(name, ModelQuery(config=config))
    except NotFound:
        if config or name not in fetch_config_names(call.client):
            raise
        view = call.client.model("champion", ModelQuery(config=name))
    call.emit(view, lambda value: _format_model_provenance(call.client, value))


def _format_model_provenance(client: Client, value: ModelView) -> Iterable[str]:
    clock = fetch_clock(client)
    model = value.model
    parent = f" from {value.names.get(model.parent, shorten_digest(model.parent))}" if model.parent else ""
    origin = "trained" if model.work else "imported" if model.generation else "created"
    kept = "; pinned" if model.kept else ""
    status = "skipped" if was_skipped(model) else _STATUS[model.status]
    yield (
        f"{model.config} g{model.generation} is {status}, "
        f"{origin} {format_age(model.created_at_ms, clock)}{parent}{kept}"
    )
    lines = [("sha256", model.digest)]
    for period in value.periods:
        other_config = "" if period.config == model.config else f"as g{period.generation} of {period.config} "
        lines.append(("champion", other_config + format_period(period, clock)))
    if value.derivation is not None:
        lines += format_provenance_lines(value.derivation, value.names, model.created_at_ms, value.currency, clock)
        lines.append(("template", f"{value.derivation.template} {format_key_values(value.derivation.params)}".strip()))
    test_summary = _explain_model_status(model)
    for gauntlet in value.gauntlets:
        if model.evidence and gauntlet.spec.gauntlet == model.evidence.gauntlet:
            test_name = _fetch_test_name(client, gauntlet.spec.gauntlet)
            test_summary = f"{_format_gauntlet_result(gauntlet, value.names)} ({test_name})"
            break
    lines.append(("test", test_summary))
    if value.derivation is not None and value.derivation.collapsed:
        lines.append(("collapse", "training does not read the games that this model has played"))
    lines.append(("head", format_head(value.head)))
    if value.missing:
        lines.append(("reproduce", f"not possible: {value.missing}"))
    for name, text in lines:
        if text:
            yield f"  {name:<10} {text}"


_STATUS = {
    ModelStatus.CANDIDATE: "a candidate",
    ModelStatus.CHAMPION: "the champion",
    ModelStatus.FORMER: "a former champion",
    ModelStatus.REJECTED: "rejected",
}


def _format_gauntlet_result(test: Gauntlet, names: dict[str, str]) -> str:
    """Format a gauntlet's result from the candidate's point of view."""
    won, drawn, lost = wins_draws_losses(test.tally)
    opponent = names.get(participant_model_digest(test.spec.opponent), test.spec.opponent)
    return f"{test.status} against {opponent}: {won} won, {drawn} drawn, {lost} lost"


def _fetch_test_name(client: Client, test_id: str) -> str:
    """Return the name under which `tests` lists a test, or its ID if the node has no name for it."""
    try:
        return client.test(test_id).name
    except ClientError:
        return test_id


@app.command("pin", config_first=True)
def protect_model_from_deletion(call: CliContext, model: ModelArgument) -> None:
    """Protect a model and its inputs from deletion.

    The inputs are the games, parent model and code version that are needed to reproduce the model.
    """
    _set_model_retention(call, model, keep=True)


@app.command("unpin", config_first=True)
def remove_deletion_protection(call: CliContext, model: ModelArgument) -> None:
    """Undo `models pin`, so that normal retention applies."""
    _set_model_retention(call, model, keep=False)


def _set_model_retention(call: CliContext, words: list[str], *, keep: bool) -> None:
    config, name = _split_model_argument(words)
    if keep:
        call.client.pin_model(name, config)
    else:
        call.client.unpin_model(name, config)
    view = call.client.model(name, ModelQuery(config=config))
    call.emit(view, _format_deletion_protection_status)


def _format_deletion_protection_status(value: ModelView) -> Iterable[str]:
    model = value.model
    retention = "pinned, which protects it from deletion" if model.kept else "not pinned, so retention applies"
    yield f"{model.config} g{model.generation} is {retention}"
    if model.kept and value.missing:
        yield f"the model cannot be reproduced: {value.missing}"


@app.command("reproduce", config_first=True)
def reproduce_model(
    call: CliContext,
    model: ModelArgument,
    candidate: Annotated[bool, Option("--candidate", help="Test the new model like every other candidate.")] = False,
) -> None:
    """Repeat the training run that produced a model.

    The run uses the same code, template, parameters, inputs and seed.

    The config's training pipeline is not affected. The new model is only stored as a file, unless --candidate is given.
    """
    config, name = _split_model_argument(model)
    call.emit(
        call.client.reproduce(Remaking(model=name, config=config, candidate=candidate)),
        _format_reproduction_work_status,
    )


def _format_reproduction_work_status(value: Remade) -> Iterable[str]:
    yield f"{value.work_id} is {value.status}"
    yield from value.notes


@app.command("get")
def download_model(
    call: LocalRunContext,
    config: OptionalConfig = "",
    model: Annotated[
        str, Argument(help="A generation such as g12, or a SHA-256 prefix. Default: the champion.", names="model")
    ] = "",
    out: Annotated[
        str, Option(help="A file, a directory, or - for stdout. Default: CONFIG-GENERATION in the current directory.")
    ] = "",
) -> None:
    """Download a config's champion, or another model. A model that is a directory is unpacked."""
    config, model = choose_config_and_model(call.client, config, model)
    row = call.client.model(model, ModelQuery(config=config)).model
    try:
        suffix = extract_full_file_extension(call.client.artifact(row.digest).artifact.name)
    except NotFound as error:
        raise fail(
            f"the file of g{row.generation} of {config} has been deleted; choose a more recent model, and use "
            "`ringrift-node models pin` to keep a model permanently.",
            EXIT_NOT_FOUND,
        ) from error
    with open_download_destination(call, out, f"{config}-g{row.generation}{suffix}") as destination:
        delivery = call.client.run(deliver_artifact(call.client.session, row.digest, destination))
    file = out if is_stream(out) else str(delivery.path)
    result = DownloadedModel(file, row.digest, row.generation, delivery.size_bytes, delivery.is_unchanged)
    note = ", already up to date" if delivery.is_unchanged else ""
    emit_download_result(call, out, result, lambda _: [f"{file}: g{row.generation}{note}"])


@app.command("add")
def import_model(
    call: CliContext,
    config: Config,
    file: Annotated[Path, Argument(help="The model to import: a file or a directory.")],
    force: Annotated[bool, Option("--force", help="Accept a config that does not exist.")] = False,
) -> None:
    """Import a model as a candidate. It is tested like a model that the cluster trained."""
    file = file.expanduser()
    if not (file.is_file() or file.is_dir()):
        raise fail(f"{file} does not exist or is not a regular file.", EXIT_USAGE)
    with TemporaryDirectory(prefix="ringrift-model-") as folder:
        try:
            if problem := _explain_why_model_is_invalid(file):
                raise fail(f"cannot import {file}: {problem}.", EXIT_USAGE)
            if not force:
                refuse_unknown_config(call.client, config)
            upload = _pack_directory(file, Path(folder)) if file.is_dir() else file
        except (OSError, TreeArchiveError) as error:
            raise fail(f"cannot import {file}: {getattr(error, 'strerror', None) or error}.", EXIT_USAGE) from error
        digest = call.client.upload(upload, kind="model", config=config)
    row = call.client.model(digest).model
    call.emit(row, lambda model: [f"g{model.generation} is {_STATUS[model.status]} of {config}"])


def _explain_why_model_is_invalid(path: Path) -> str:
    """Return the reason why a file or directory cannot be a model, or an empty string. Raises OSError."""
    if path.is_file():
        return formats.describe_unusable_content(formats.read_first_bytes(path))
    files = [file for file in path.rglob("*") if file.is_file() and formats.read_first_bytes(file).strip()]
    problems = (f"{file.name}: {problem}" for file in files if (problem := _explain_why_model_is_invalid(file)))
    return next(problems, "" if files else "the directory is empty")


def _pack_directory(directory: Path, folder: Path) -> Path:
    # Imported here because the other `models` commands do not need the parser of ringrift.toml.
    from ringrift_cluster.projects.packing_rules import refuse_credentials_in_directory

    refuse_credentials_in_directory(directory)
    archive = folder / (directory.resolve().name or "model")
    with archive.open("wb") as output:
        directory_archive.pack(directory, output)
    return archive


@app.command("promote")
def promote_model(
    call: CliContext,
    config: Config,
    model: Annotated[
        str,
        Argument(
            help="A candidate or rejected model, as a generation such as g12 or a SHA-256 prefix.",
            names="model",
        ),
    ],
    reason: Reason = DEFAULT_REASON,
) -> None:
    """Make a model the champion, regardless of test results.

    The reason is recorded with the model and in the event. To restore a former champion, use `models rollback`.
    """
    response = call.client.promote(config, model, reason)
    call.emit(response, lambda outcome: _format_new_champion(call.client, config, outcome))


@app.command("rollback")
def roll_back_champion(
    call: CliContext,
    config: Config,
    reason: Reason = DEFAULT_REASON,
    model: Annotated[
        str,
        Argument(
            help="A former champion, as a generation such as g12 or a SHA-256 prefix. Default: the previous champion.",
            names="model",
        ),
    ] = "",
) -> None:
    """Undo the last promotion, or restore a former champion."""
    if not model:
        former = call.client.models(ModelFilter(config=config, status=ModelStatus.FORMER, limit=ALL_ROWS)).models
        if not former:
            exit_if_config_is_unknown(call.client, config)
            raise fail(f"{config} has no former champion.", EXIT_NOT_FOUND)
        model = max(former, key=lambda row: row.promoted_at_ms).digest
    response = call.client.rollback(config, model, reason)
    call.emit(response, lambda outcome: _format_new_champion(call.client, config, outcome))


def _format_new_champion(client: Client, config: str, outcome: ChampionChanged) -> list[str]:
    name = fetch_model_name(client, config, outcome.result["model"])
    return [f"{name} is the champion of {config}", *(f"warning: {warning}" for warning in outcome.warnings)]

"""Commands for orphans: stored files of another cluster that this cluster does not list."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Annotated

from click.exceptions import Exit
from msgspec import Struct

from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.orphan_survey import (
    OrphanedFile,
    OrphanSurveyResult,
    build_registration_commands,
    select_files_to_register,
    survey_orphans,
)
from ringrift_cluster.cli.core.confirmation import require_confirmation
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import OfConfig
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.protocol.orphans import PAGE_FILES
from statemachine.commands.orphans import RegisterOrphan
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.models import ModelStatus

Digests = Annotated[list[str] | None, Argument(help="Only the files with these digests or digest prefixes.")]
Holder = Annotated[str, Option("--node", help="Only this node, or this bucket (store:BUCKET/PREFIX).")]
OfKind = Annotated[str, Option(help="Only files of this kind (games, model, ...); `unknown` if without metadata.")]
DryRun = Annotated[bool, Option("--dry-run", help="List the affected files and change nothing.")]
Yes = Annotated[bool, Option("--yes", "-y", "--force", help="Do not ask for confirmation.")]

UNKNOWN = "unknown"
#: Default file name for each format. Programs choose a reader by the file name extension.
GAME_FILE_NAMES = {"sqlite": "games.db", "json": "games.jsonl", "zip": "games.npz"}


class OrphanList(Struct, frozen=True):
    files: list[OrphanedFile]
    #: Maps each node or bucket that could not be examined to the reason.
    skipped: dict[str, str]


class OrphanRegisterOrPurgeResult(Struct, frozen=True):
    """The files that were registered or purged, or that would be in a dry run."""

    files: list[OrphanedFile]
    skipped: dict[str, str]
    dry_run: bool
    #: Maps the digest of each rejected file to the reason.
    rejected: dict[str, str] = {}


def list_orphaned_files(
    call: CliContext, digests: Digests = None, node: Holder = "", kind: OfKind = "", config: OfConfig = ""
) -> None:
    """List orphaned files left by other clusters. Covers all nodes and buckets."""
    result = _run_orphan_survey(call, node)
    files = _filter_orphans(result.files, digests, kind, config)
    call.emit(OrphanList(files, result.skipped), lambda _: _format_orphan_list(files, "kept"))


def register_orphaned_files(
    call: CliContext,
    digests: Digests = None,
    kind: Annotated[str, Option(help="For files without metadata: model or games.")] = "",
    config: Annotated[str, Option(help="For files without metadata: their config.", names="config")] = "",
    games: Annotated[int, Option(help="For files without metadata: the number of games in each.", min=0)] = 0,
    name: Annotated[str, Option(help="For files without metadata: the original file name.")] = "",
    dry_run: DryRun = False,
) -> None:
    """Register orphaned models, training states and games. They keep their config and provenance.

    Files of other kinds are registered only if you specify their digests. Files without metadata also need --kind and
    --config, and games need --games.
    """
    is_described = bool(kind or config or games or name)
    if is_described and not (digests and config and kind == ("games" if games else "model")):
        raise fail(
            "Describe files without metadata as DIGEST... --kind model --config CONFIG, or as DIGEST... --kind games"
            " --config CONFIG --games N.",
            EXIT_USAGE,
        )
    result = _run_orphan_survey(call, "")
    files = _filter_orphans(result.files, digests)
    if not digests:
        files = select_files_to_register(files)
    for file in files:
        if is_described and file.kind:
            raise fail(f"{file.digest[:12]} has metadata; register it without --kind and --config.", EXIT_USAGE)
        if not is_described and not file.kind:
            raise fail(f"{file.digest[:12]} has no metadata; specify --kind and --config.", EXIT_USAGE)
    commands = (
        [_build_registration_from_options(file, kind, config, games, name) for file in files]
        if is_described
        else build_registration_commands(files)
    )
    rejected = {} if dry_run else _register_orphans(call, commands)
    registered = [file for file in files if file.digest not in rejected]
    action = "would be registered" if dry_run else "registered"
    call.emit(
        OrphanRegisterOrPurgeResult(registered, result.skipped, dry_run, rejected),
        lambda _: _format_orphan_list(registered, action),
    )
    if not dry_run:
        _print_champion_promotion_hint(call, [command for command in commands if command.digest not in rejected])
    if remaining := len(result.files) - len(files):
        print_notice(f"{format_count(remaining, 'other file')} kept; see `ringrift-node artifacts orphans`")
    for reason in dict.fromkeys(rejected.values()):
        print_notice(f"not registered: {reason}")
    if rejected:
        raise Exit(EXIT_REFUSED)


def _build_registration_from_options(
    file: OrphanedFile, kind: str, config: str, games: int, name: str
) -> RegisterOrphan:
    name = name or (GAME_FILE_NAMES.get(file.file_format, "") if games else "")
    counts = {"games": games} if games else {}
    return RegisterOrphan(file.digest, file.size_bytes, kind, file.holders, config, name, counts)


def _register_orphans(call: CliContext, commands: Sequence[RegisterOrphan]) -> dict[str, str]:
    """Register files, and return the reasons for rejections by digest."""
    rejected: dict[str, str] = {}
    for start in range(0, len(commands), PAGE_FILES):
        batch = commands[start : start + PAGE_FILES]
        results = call.client.register_orphans(batch).results
        rejected |= {command.digest: row.detail for command, row in zip(batch, results, strict=True) if row.code}
    return rejected


def _print_champion_promotion_hint(call: CliContext, commands: Sequence[RegisterOrphan]) -> None:
    """Explain how to promote a former cluster's champion that did not become the champion here."""
    previous = [command for command in commands if command.status is ModelStatus.CHAMPION]
    champions = call.client.status().champions if previous else {}
    for command in previous:
        if champions.get(command.config) != command.digest:
            print_notice(
                f"{command.digest[:12]} was the champion of {command.config} and is now a candidate; to skip its gating"
                f" match, run `ringrift-node models promote {command.config} {command.digest[:12]} --reason recovered`"
            )


def purge_orphaned_files(
    call: CliContext,
    digests: Digests = None,
    node: Holder = "",
    kind: OfKind = "",
    config: OfConfig = "",
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    """Permanently delete orphaned files of other clusters. Files that this cluster lists are never deleted."""
    result = _run_orphan_survey(call, node)
    files = _filter_orphans(result.files, digests, kind, config)
    if dry_run or not files:
        action = "would be deleted" if dry_run else "deleted"
        call.emit(
            OrphanRegisterOrPurgeResult(files, result.skipped, dry_run), lambda _: _format_orphan_list(files, action)
        )
        return
    holders = sorted({holder for file in files for holder in file.holders})
    if unclaimed := [holder for holder in holders if holder in result.unclaimed]:
        raise fail(f"{unclaimed[0]} belongs to another cluster; claim it, or select a --node.", EXIT_REFUSED)
    models = format_count(sum(file.kind == "model" for file in files), "model")
    states = format_count(sum(file.kind == TRAINING_STATE for file in files), "training state")
    unknown = sum(not file.kind for file in files)
    total = _format_count_and_size(files)
    question = f"Permanently delete {total}, including {models}, {states} and {unknown} of unknown kind"
    require_confirmation(question, yes=yes, as_json=call.as_json)
    deleted: set[str] = set()
    for holder in holders:
        held = [file.digest for file in files if holder in file.holders]
        for start in range(0, len(held), PAGE_FILES):
            batch = held[start : start + PAGE_FILES]
            deleted.update(call.client.purge_orphans(result.nodes[holder], batch, holder=holder).digests)
    purged = [file for file in files if file.digest in deleted]
    call.emit(
        OrphanRegisterOrPurgeResult(purged, result.skipped, dry_run),
        lambda _: [f"{_format_count_and_size(purged)} deleted"],
    )


def claim_bucket(
    call: CliContext,
    bucket: Annotated[str, Argument(help="Only this bucket (store:BUCKET/PREFIX).")] = "",
    yes: Yes = False,
) -> None:
    """Take over the buckets of a lost cluster. No file is deleted."""
    result = _run_orphan_survey(call, bucket, note_unclaimed=False)
    for holder, owner in result.unclaimed.items():
        require_confirmation(
            f"Take over {holder}, so that cluster {owner} can no longer write to it", yes=yes, as_json=call.as_json
        )
    claimed = [call.client.claim_bucket(result.nodes[holder], holder) for holder in result.unclaimed]
    lines = [f"{row.holder} now belongs to this cluster" for row in claimed]
    call.emit(claimed, lambda _: lines or ["no examined bucket belongs to another cluster"])


def _run_orphan_survey(call: CliContext, holder: str, *, note_unclaimed: bool = True) -> OrphanSurveyResult:
    result = survey_orphans(call.client, holder)
    if holder and not result.nodes and not result.skipped:
        raise fail(f"Unknown node or bucket: {holder}; see `ringrift-node artifacts manifest`.", EXIT_NOT_FOUND)
    for name, reason in result.skipped.items():
        print_notice(f"skipped {name}: {reason}")
    if note_unclaimed:
        advice = "if that cluster is gone, run `ringrift-node artifacts claim-bucket`"
        for name, owner in result.unclaimed.items():
            print_notice(f"{name} belongs to cluster {owner}; {advice}")
    return result


def _filter_orphans(
    files: Sequence[OrphanedFile], digests: Sequence[str] | None, kind: str = "", config: str = ""
) -> list[OrphanedFile]:
    """Filter files. Exit unless each of `digests` identifies exactly one."""
    selected = set()
    for prefix in digests or ():
        matches = [file.digest for file in files if prefix and file.digest.startswith(prefix.lower())]
        if not matches:
            raise fail(f"Unknown orphan: {prefix!r}; see `ringrift-node artifacts orphans`.", EXIT_NOT_FOUND)
        if len(matches) > 1:
            raise fail(f"{prefix!r} matches {len(matches)} orphans; specify more digits.", EXIT_USAGE)
        selected.update(matches)
    return [
        file
        for file in files
        if (not digests or file.digest in selected)
        and kind in ("", file.kind or UNKNOWN)
        and config in ("", file.config)
    ]


def _format_orphan_file_details(file: OrphanedFile) -> str:
    artifact, model = file.metadata.artifact, file.metadata.model
    if model is not None:
        return f"g{model.generation} {model.status}"
    if artifact is not None:
        return format_count(artifact.counts["games"], "game") if "games" in artifact.counts else artifact.name
    return f"{file.file_format} {datetime.fromtimestamp(file.modified_ms / 1000, UTC):%Y-%m-%d %H:%MZ}".strip()


_CELLS: Cells = {
    "kind": lambda file: file.kind or UNKNOWN,
    "details": _format_orphan_file_details,
    "cluster": lambda file: file.metadata.cluster_id[:8],
}


def _format_orphan_list(files: Sequence[OrphanedFile], action: str) -> Iterable[Printable]:
    if files:
        yield Table.from_objects(files, "digest kind config details size=size_bytes:bytes cluster +holders", _CELLS)
    yield f"{_format_count_and_size(files)} {action}"


def _format_count_and_size(files: Sequence[OrphanedFile]) -> str:
    return f"{format_count(len(files), 'file')} ({format_byte_size(sum(file.size_bytes for file in files))})"

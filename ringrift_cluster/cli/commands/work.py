"""Commands for work items."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Any

import msgspec
from click.exceptions import Exit

from executors.text import files as text_files
from ringrift_cluster.cli.commands.jobs import jobs_table
from ringrift_cluster.cli.commands.why import lines_of
from ringrift_cluster.cli.core.checks import ForceConfig, refuse_mistyped_configs
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import (
    EXIT_REFUSED,
    EXIT_USAGE,
    CliCall,
    Item,
    Limit,
    OfConfig,
    Params,
    Reason,
    fail,
    name_and_value,
    note_others,
    read_text,
)
from ringrift_cluster.cli.render.format import ago, one_line, pairs, short
from ringrift_cluster.cli.render.lineage import lines_about
from ringrift_cluster.cli.render.output import outcome_line
from ringrift_cluster.cli.render.table import Cells, Printable
from ringrift_cluster.client import Client
from ringrift_cluster.compat import cli_names
from ringrift_cluster.protocol.decoding import decode_values, describe_error
from ringrift_cluster.protocol.work import Added, AddedItems, NewInput, NewItems, NewWork, WorkFilter, WorkView
from statemachine.types import HEX, Needs

app = Group(help="The queue of work items.")


@app.command("add")
def add(
    call: CliCall,
    work_type: Annotated[str | None, Argument(help="selfplay, training, evaluation, or a type of your own.")] = None,
    config: Annotated[str, Option(help="Game config, such as hex8_2p.", names="config")] = "",
    template: Annotated[
        str, Option(help="The template that starts its program: NAME of the setting template/NAME.", names="template")
    ] = "",
    param: Params = None,
    input_: Annotated[
        list[str] | None,
        Option(
            "--input",
            "-i",
            help="NAME=DIGEST (of a model its first digits), NAME=FILE (it is uploaded), or NAME=ITEM:OUTPUT.",
        ),
    ] = None,
    needs: Annotated[str, Option(help="What it takes, such as gpus=1,vram_bytes=8GiB,labels=fast.")] = "",
    depends_on: Annotated[list[str] | None, Option(help="Items that must complete before it starts.")] = None,
    priority: Annotated[int, Option(help="Higher goes first.", min=0, max=1000)] = 50,
    work_id: Annotated[str | None, Option("--id", help="The id. Adding the same id again adds nothing.")] = None,
    count: Annotated[int, Option(help="How many such items.", min=1, max=1000)] = 1,
    file: Annotated[str | None, Option(help="Items in JSON, as a list or one a line: @FILE, or - for stdin.")] = None,
    force: ForceConfig = False,
) -> None:
    """Queue one item, several equal ones, or those of a file."""
    if (file is None) == (work_type is None):
        raise fail("work add takes a work type, or --file with items.", EXIT_USAGE)
    if file is not None:
        items = _items_of(file)
    else:
        one = NewWork(
            work_type=work_type or "",
            work_id=work_id,
            config=config,
            template=template,
            params=dict(name_and_value(text, "--param") for text in param or ()),
            needs=_needs_of(needs),
            depends_on=tuple(one for text in depends_on or () for one in text.split(",")),
            priority=priority,
        )
        items = [one] if count == 1 else [_numbered(one, number) for number in range(1, count + 1)]
    refuse_mistyped_configs(call.client, (item.config for item in items if isinstance(item.config, str)), force=force)
    if input_:
        given = tuple(_input_of(text, config, call.client) for text in input_)
        items = [msgspec.structs.replace(item, inputs=(*item.inputs, *given)) for item in items]
    if len(items) == 1:
        call.emit(call.client.work_add(items[0]), _added_line)
        return
    answer = call.client.work_add_many(items)
    call.emit(answer, _added_lines)
    if answer.rejected:
        raise Exit(EXIT_REFUSED)


def bytes_of(text: str) -> int:
    """Read `8589934592`, `8GiB`, `8G` (the same) or `8GB`, which is 8,000,000,000. Exits with a sentence otherwise."""
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) *(?:([kmgt])(i?)(b?))?b?", text.strip().lower())
    if found is None:
        raise fail(f"--needs: {text!r} is no size; write 8GiB or a number of bytes.", EXIT_USAGE)
    number, unit, binary, suffix = found.groups()
    base = 1000.0 if suffix and not binary else 1024.0
    return round(float(number) * base ** (" kmgt".index(unit) if unit else 0))


def _needs_of(text: str) -> Needs | None:
    """`gpus=1,labels=fast,labels=nvlink` as the needs of an item."""
    if not text:
        return None
    fields: dict[str, str | list[str]] = {}
    for name, value in (name_and_value(part.strip(), "--needs") for part in text.split(",")):
        if (field := cli_names.STORED_NEEDS.get(name, name)) in ("labels", "peers"):
            fields[field] = [*fields.get(field, ()), value]
        elif name.endswith("_bytes"):
            fields[name] = str(bytes_of(value))
        else:
            fields[name] = value
    try:
        return msgspec.convert(fields, Needs, strict=False)
    except msgspec.ValidationError as error:
        raise fail(f"--needs: {describe_error(error, Needs)}.", EXIT_USAGE) from error


def _input_of(text: str, config: str, client: Client) -> NewInput:
    """An input from NAME=DIGEST, NAME=FILE or NAME=ITEM:OUTPUT. A file is uploaded."""
    name, value = name_and_value(text, "--input")
    if re.fullmatch(HEX, value):
        return NewInput(name, digest=value)
    path = Path(value).expanduser()
    if path.is_file():
        return NewInput(name, digest=client.upload(path, kind="input", config=config))
    if re.fullmatch("[0-9a-f]{6,63}", value):
        return NewInput(name, digest=client.model(value).model.digest)
    work, colon, output = value.rpartition(":")
    if not colon:
        raise fail(f"--input {name}: {value} is no sha256, no file, and names no item as ITEM:OUTPUT.", EXIT_USAGE)
    return NewInput(name, work=work, output=output)


def _items_of(file: str) -> list[NewWork]:
    """The items of a file. Tables saved as JSON have null for an empty cell, and 60.0 or "60" for 60."""
    try:
        values = _cleaned(text_files.parse_json_lines(read_text(file)))
        if len(values) > 1 or not isinstance(values[0], list | dict):
            return decode_values(values, list[NewWork])
        whole = values[0]
        if isinstance(whole, list):
            return decode_values(whole, list[NewWork])
        return decode_values(whole, NewItems).items if "items" in whole else [decode_values(whole, NewWork)]
    except ValueError as error:
        raise fail(f"the items of {file.lstrip('@')}: {error}.", EXIT_USAGE) from error


def _cleaned(value: Any) -> Any:
    """JSON without what an empty cell or a column of numbers adds to it."""
    if isinstance(value, dict):
        return {name: _cleaned(below) for name, below in value.items() if below is not None}
    if isinstance(value, list):
        return list(map(_cleaned, value))
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _numbered(item: NewWork, number: int) -> NewWork:
    return msgspec.structs.replace(item, work_id=f"{item.work_id}-{number}") if item.work_id else item


def _added_line(value: Added) -> Iterable[Printable]:
    yield f"{value.work_id} was there already" if value.repeat else f"{value.work_id} is queued"
    if value.note:
        yield value.note


def _added_lines(value: AddedItems) -> Iterable[Printable]:
    for row in value.results:
        yield f"{row.work_id}: {row.code}: {row.detail}" if row.code else row.work_id
    yield from dict.fromkeys(row.note for row in value.results if row.note)
    yield f"{value.count} queued, {value.rejected} refused (entry {value.index})"


@app.command("list")
def listing(
    call: CliCall,
    status: Annotated[str, Option(help="pending, claimed, running, completed, failed, cancelled, expired.")] = "",
    work_type: Annotated[str, Option("--type", help="Only this type.")] = "",
    config: OfConfig = "",
    limit: Limit = 50,
    after: Annotated[str, Option(help="Continue after this id.")] = "",
) -> None:
    """List items, newest first, and when they ended or were added."""
    query = WorkFilter(status=status, work_type=work_type, config=config, limit=limit, after=after)
    found = call.client.work_list(query)
    columns = (
        "work=spec.work type=spec.work_type config=spec.config status when:ago priority=spec.priority attempts job "
        "reason"
    )
    cells: Cells = {
        "when": lambda row: row.finished_at_ms or row.created_at_ms,
        "attempts": lambda row: f"{row.attempts}/{row.spec.max_attempts}",
    }
    note = f"there is more: --after {found.next}" if found.next else ""
    call.emit_list(found, columns, cells, note=note, config=config)
    if work_type and not found.items:
        newest = call.client.work_list(WorkFilter(limit=1000)).items
        note_others("type", work_type, (row.spec.work_type for row in newest))


@app.command("show")
def show(call: CliCall, work_id: Item) -> None:
    """Show one item, and what it waits for or how it ended."""
    found = call.client.work(work_id)
    call.emit(found, lambda value: _item_details(value, call.client.raft_state().clock_ms))


def _item_details(value: WorkView, clock_ms: int) -> Iterable[Printable]:
    row = value.work
    ended = f" {ago(row.finished_at_ms, clock_ms)}" if row.finished_at_ms else ""
    first, *more = lines_of(value.why)
    yield f"{row.spec.work}: {row.status}{ended}" + (f" - {first}" if first != f"it is {row.status}" else "")
    yield from more
    spec = row.spec
    lines = {
        "type": spec.work_type,
        "config": spec.config,
        "template": spec.template,
        "priority": str(spec.priority),
        "attempts": f"{row.attempts} of {spec.max_attempts}",
        "params": pairs(spec.params),
        "depends on": " ".join(spec.depends_on),
        "failed on": " ".join(row.failed_on),
        "reason": "" if row.reason in value.why.sentence else one_line(row.reason),
        "counts": pairs(row.counts),
        "metrics": pairs(row.metrics),
        "makes": _made_again(value),
        "model": " against ".join(value.names[i.digest] for i in spec.inputs if i.digest in value.names),
        **(
            dict(lines_about(value.derivation, value.names, row.finished_at_ms or clock_ms)) if value.derivation else {}
        ),
        "logs": f"ringrift-node logs {row.spec.work}.{row.grants} [--stream stderr]" if row.grants else "",
    }
    for name, text in lines.items():
        if text:
            yield f"  {name:<10} {text}"
    if value.job is not None:
        yield jobs_table([value.job], clock_ms)
    if value.jobs and "\n" in (error := value.jobs[0].error.rstrip()):
        yield f"\nerror of {value.jobs[0].job}:\n{error}"


def _made_again(value: WorkView) -> str:
    """Which model an item makes again, and whether it has become the same."""
    if not (again := value.work.reproduces):
        return ""
    name = f"{value.names.get(again.model, short(again.model))} again"
    made = [output.digest for output in (value.job.outputs if value.job else ()) if output.kind == "model"]
    if not made:
        return name
    return f"{name}, byte for byte" if again.model in made else f"{name}, with other bytes: {made[0]}"


@app.command("cancel")
def cancel(call: CliCall, work_id: Item, reason: Reason = "") -> None:
    """Cancel an item and stop its running job."""
    call.emit(call.client.work_cancel(work_id, reason), outcome_line(f"{work_id} is cancelled"))


@app.command("retry")
def retry(call: CliCall, work_id: Item, reason: Reason = "") -> None:
    """Queue an ended item again. It gets all its attempts."""
    call.emit(call.client.work_retry(work_id, reason), outcome_line(f"{work_id} is pending again"))

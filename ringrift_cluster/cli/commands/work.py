"""Commands for work items."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit

from ringrift_cluster.cli.commands.downloads import download_work_outputs
from ringrift_cluster.cli.commands.sweeps import add_sweep, wait_for_work_items
from ringrift_cluster.cli.commands.work_details import format_work_item_details
from ringrift_cluster.cli.commands.work_files import read_work_items
from ringrift_cluster.cli.core.argument_values import parse_name_value_pair, parse_name_value_pairs
from ringrift_cluster.cli.core.checks import ForceConfig, refuse_mistyped_configs
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Item, Limit, OfConfig, Params
from ringrift_cluster.cli.core.unknown_names import warn_unknown_filter
from ringrift_cluster.cli.render.format import (
    summarize_error,
)
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.table import WIDE_MARK, Cells, Printable
from ringrift_cluster.cli.render.unit_fields import format_unit_fields
from ringrift_cluster.client import Client
from ringrift_cluster.compat import cli_names
from ringrift_cluster.protocol.decoding import describe_error
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers, list_unit_fields, parse_units
from ringrift_cluster.protocol.work import (
    Added,
    AddedItems,
    Cancel,
    NewInput,
    NewWork,
    Retry,
    WorkFilter,
    fill_in_spec_defaults,
)
from statemachine.schema.work import WorkStatus
from statemachine.types import HEX, Needs

app = Group(help="Queue work items and sweeps, wait for them and get their outputs.")
app.command("get")(download_work_outputs)
app.command("wait")(wait_for_work_items)


@app.command("add", usage_advice="To run one command, use `ringrift-node run -- COMMAND`; for many, use --each FILE.")
def add_work_items(
    call: CliContext,
    work_type: Annotated[
        str | None,
        Argument(help="selfplay, training, evaluation, or a custom work type. Default: the name of the template."),
    ] = None,
    config: Annotated[str, Option(help="The config, such as connect-four.", names="config")] = "",
    template: Annotated[
        str, Option(help="Job template to run: the NAME of a template/NAME setting.", names="template")
    ] = "",
    param: Params = None,
    input_: Annotated[
        list[str] | None,
        Option(
            "--input",
            "-i",
            help="An input: NAME=DIGEST (a prefix is enough for a model), NAME=FILE (uploads the file), "
            "or NAME=ITEM:OUTPUT (an output of another work item).",
        ),
    ] = None,
    needs: Annotated[
        str,
        Option(
            help="Resource requirements per node, such as gpus=1,vram_bytes=7GiB,labels=fast. nodes=2 uses two nodes."
        ),
    ] = "",
    depends_on: Annotated[list[str] | None, Option(help="Work items that must complete first.")] = None,
    priority: Annotated[int, Option(help="Items with a higher priority run first.", min=0, max=1000)] = 50,
    work_id: Annotated[
        str | None, Option("--id", help="Work item ID. Adding an item again with the same ID has no effect.")
    ] = None,
    count: Annotated[int, Option(help="Number of copies of each item to queue.", min=1, max=1000)] = 1,
    file: Annotated[
        str | None, Option(help="Read items from a JSON array or JSON Lines: @FILE, or - for stdin.")
    ] = None,
    each: Annotated[
        str | None,
        Option(
            help="Queue a sweep: a file with one shell command per line, or - for stdin.",
            requires="WORK_TYPE",
            excludes="--config --template --param --input --id --count --file --force",
        ),
    ] = None,
    project: Annotated[
        str,
        Option(
            help="Run the lines in the code and the environment of this project: a name or a path.",
            names="project",
            requires="--each",
        ),
    ] = "",
    timeout: Annotated[
        str | None,
        Option(
            help="Fail a line after it has run this long, such as 90s or 8h. Default: 7 days per job.",
            requires="--each",
        ),
    ] = None,
    force: ForceConfig = False,
) -> None:
    """Queue work items, or a sweep of commands.

    With --each, line N becomes the item WORK_TYPE-N, and its output and its files in $RINGRIFT_OUT are stored.
    Repeating the command queues no line twice. Continue with `work wait --type TYPE` and `work get --type TYPE`.

    With --file, the other options define a base item, and each entry of the file overrides it. Parameters, requirements
    and inputs are overridden by name, and dependencies are added. --id ID names the entries ID-1, ID-2 and so on.
    """
    if not (work_type or template or file is not None):
        raise fail("work add requires a work type, --template or --file.", EXIT_USAGE)
    requirements = parse_resource_needs(needs)
    dependencies = tuple(dependency for text in depends_on or () for dependency in text.split(","))
    if work_type and each is not None:
        add_sweep(
            call,
            work_type,
            each,
            project=project,
            needs=requirements or Needs(),
            timeout=timeout,
            priority=priority,
            depends_on=dependencies,
        )
        return
    input_sources = parse_name_value_pairs(input_, "--input")
    base_item = NewWork(
        work_type=work_type or "",
        work_id=work_id,
        config=config,
        template=template,
        params={**parse_name_value_pairs(param, "--param")},
        needs=requirements,
        depends_on=dependencies,
        priority=priority,
    )
    if file is None:
        items = [msgspec.structs.replace(base_item, work_type=work_type or template)]
    else:
        items = read_work_items(file, base_item)
    if needs:
        _warn_about_replaced_needs(call.client, items[0], needs)
    refuse_mistyped_configs(call.client, (item.config for item in items if isinstance(item.config, str)), force=force)
    inputs = [_resolve_work_input(name, source, config, call.client) for name, source in input_sources.items()]
    items = [_add_missing_inputs(item, inputs) for item in items]
    if count > 1:
        items = [_append_number_to_work_id(item, number) for item in items for number in range(1, count + 1)]
    unit_fields = list_unit_fields(items, list[NewWork])
    stored_lines = format_unit_fields(entry._replace(path=entry.path.removeprefix("needs.")) for entry in unit_fields)
    items = add_units_to_unusual_numbers(items, list[NewWork])
    if len(items) == 1:
        call.emit(call.client.work_add(items[0]), lambda added: [*_format_queued_item_result(added), *stored_lines])
        return
    response = call.client.work_add_many(items)
    call.emit(response, lambda _: [*_format_queued_batch_result(response), *(stored_lines if response.count else ())])
    if response.rejected:
        raise Exit(EXIT_REFUSED)


def parse_resource_needs(text: str) -> Needs | None:
    """Parse a `--needs` value such as `gpus=1,labels=fast,labels=nvlink`."""
    if not text:
        return None
    fields: dict[str, str | list[str]] = {}
    for name, value in (parse_name_value_pair(part.strip(), "--needs") for part in text.split(",")):
        if (field := cli_names.STORED_NEEDS.get(name, name)) in ("labels", "peers"):
            fields[field] = [*fields.get(field, ()), value]
        elif name in fields:
            raise fail(f"--needs {name} is given twice; specify it once.", EXIT_USAGE)
        else:
            fields[name] = value
    try:
        return msgspec.convert(parse_units(fields, Needs), Needs, strict=False)
    except ValueError as error:
        raise fail(f"invalid --needs: {describe_error(error, Needs, root='')}.", EXIT_USAGE) from error


def _warn_about_replaced_needs(client: Client, item: NewWork, option: str) -> None:
    """Print the requirements of an item's template or stage that the `--needs` value `option` does not mention."""
    # Imported here because the other `work` commands do not need the parser of ringrift.toml.
    from ringrift_cluster.cli.commands.projects.requirement_output import describe_requirements_lost_by_item

    names = (part.partition("=")[0].strip() for part in option.split(","))
    given_fields = {cli_names.STORED_NEEDS.get(name, name) for name in names}
    settings = {row.name: row.value for row in client.settings().settings}
    if warning := describe_requirements_lost_by_item(settings, item, given_fields):
        print_text(warning, err=True)


def _resolve_work_input(name: str, value: str, config: str, client: Client) -> NewInput:
    """Turn a digest, a file or ITEM:OUTPUT into an input, and upload the file if one is named."""
    if re.fullmatch(HEX, value):
        return NewInput(name, digest=value)
    path = Path(value).expanduser()
    if path.is_file():
        return NewInput(name, digest=client.upload(path, kind="input", config=config))
    if re.fullmatch("[0-9a-f]{6,63}", value):
        return NewInput(name, digest=client.model(value).model.digest)
    work, colon, output = value.rpartition(":")
    if not colon:
        raise fail(
            f"invalid --input '{name}={value}': expected an existing file, a SHA-256 digest, or ITEM:OUTPUT.",
            EXIT_USAGE,
        )
    return NewInput(name, work=work, output=output)


def _add_missing_inputs(item: NewWork, inputs: Iterable[NewInput]) -> NewWork:
    own_names = {own_input.name for own_input in item.inputs}
    missing_inputs = [new_input for new_input in inputs if new_input.name not in own_names]
    return msgspec.structs.replace(item, inputs=(*item.inputs, *missing_inputs))


def _append_number_to_work_id(item: NewWork, number: int) -> NewWork:
    return msgspec.structs.replace(item, work_id=f"{item.work_id}-{number}") if item.work_id else item


def _format_queued_item_result(value: Added) -> Iterable[Printable]:
    yield f"{value.work_id} already exists" if value.repeat else f"{value.work_id} is queued"
    if value.note:
        yield value.note


def _format_queued_batch_result(value: AddedItems) -> Iterable[Printable]:
    for row in value.results:
        yield f"{row.work_id}: {row.code}: {row.detail}" if row.code else row.work_id
    yield from dict.fromkeys(row.note for row in value.results if row.note)
    yield f"{value.count} queued, {value.rejected} rejected"


@app.command("list")
def list_work_items(
    call: CliContext,
    status: Annotated[str, Option(help="pending, claimed, running, completed, failed, cancelled, expired.")] = "",
    work_type: Annotated[str, Option("--type", help="Show only this work type.")] = "",
    config: OfConfig = "",
    limit: Limit = 50,
    after: Annotated[str, Option(help="Continue the list after this work item ID.")] = "",
) -> None:
    """List work items, newest first.

    The `when` column shows when an item finished or, if it has not finished, when it was added.
    """
    query = WorkFilter(status=status, work_type=work_type, config=config, limit=limit, after=after)
    page = call.client.work_list(query)
    labels = call.label_work(item.work for item in page.items if item.spec.config)
    if call.as_json:
        page = msgspec.structs.replace(page, items=[fill_in_spec_defaults(item) for item in page.items])
    # A name includes the type, and a list of failed items needs the space for their errors.
    type_mark = WIDE_MARK if call.shows_names or status == WorkStatus.FAILED else ""
    columns = (
        f"work=spec.work {type_mark}type=spec.work_type +config=spec.config status when:ago +priority=spec.priority "
        "+attempts +job reason"
    )
    cells: Cells = {
        "work": lambda row: labels.get(row.work, row.work),
        "when": lambda row: row.finished_at_ms or row.created_at_ms,
        "reason": lambda row: summarize_error(row.reason),
        "attempts": lambda row: f"{row.attempts}/{row.spec.max_attempts}",
    }
    note = f"more results: use --after {page.next}" if page.next else ""
    call.emit_list(page, columns, cells, note=note, config=config)
    if work_type and not page.items and not call.client.work_list(work_type=work_type, limit=1).items:
        newest = call.client.work_list(WorkFilter(limit=1000)).items
        warn_unknown_filter("type", work_type, (row.spec.work_type for row in newest))


@app.command("show")
def show_work_item(call: CliContext, work_id: Item) -> None:
    """Show a work item's status and result."""
    view = call.client.work(work_id)
    if call.as_json:
        view = msgspec.structs.replace(view, work=fill_in_spec_defaults(view.work))
    call.emit(view, lambda value: format_work_item_details(value, fetch_clock(call.client), call.label_work))


@app.command("cancel", usage_advice="To cancel several items, use `ringrift-node jobs cancel`.")
def cancel_work_item(call: CliContext, request: Cancel) -> None:
    """Cancel a work item and stop its running job."""
    call.send(request, f"{request.work_id} is cancelled")


@app.command("retry", usage_advice="To retry several items, use `ringrift-node jobs retry`.")
def retry_work_item(call: CliContext, request: Retry) -> None:
    """Requeue a finished work item and reset its attempts."""
    call.send(request, f"{request.work_id} is pending again")

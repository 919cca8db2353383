"""Decodes submitted work items, converts them to commands, and validates them against their job templates."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from graphlib import CycleError, TopologicalSorter

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType
from msgspec.structs import replace

from executors.engines.learner_checks import describe_invalid_value, normalize_values
from executors.jobs import templates
from executors.text.suggestions import known_names_hint
from ringrift_cluster.compat.names import IGNORED_WORK_FIELD
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.controllers.work_items import add_upstream_inputs
from ringrift_cluster.protocol.base import param_to_string
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import Added, AddedItems, NewItems, NewWork, explain_unused_gpu_memory
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Rejected, Result
from statemachine.state import State
from statemachine.types import Input, Needs, Take

#: Maximum number of parameters that one note mentions.
MAX_NOTED_PARAMS = 8


class _SubmissionShape(Struct):
    items: Raw | UnsetType = UNSET


_decode_item = msgspec.json.Decoder(NewWork).decode
_decode_list = msgspec.json.Decoder(list[NewWork]).decode
_decode_wrapped = msgspec.json.Decoder(NewItems).decode
_decode_shape = msgspec.json.Decoder(_SubmissionShape).decode


def decode_submitted_work_items(raw: bytes) -> NewWork | list[NewWork]:
    """Decode a single work item, a list of items, or an object of the form {"items": [...]}."""
    try:
        return _decode_work_items(raw)
    except msgspec.ValidationError:
        # Most requests have no legacy field, so only a refused request takes the slower path.
        document = msgspec.json.decode(raw)
        converted = _drop_ignored_field(document)
        if converted == document:
            raise
    return _decode_work_items(msgspec.json.encode(converted))


def _drop_ignored_field(document: object) -> object:
    """Return a copy of a single item without the legacy field. The former route accepted no lists."""
    if not isinstance(document, dict):
        return document
    return {name: value for name, value in document.items() if name != IGNORED_WORK_FIELD}


def _decode_work_items(raw: bytes) -> NewWork | list[NewWork]:
    if raw.lstrip()[:1] == b"[":
        return _decode_list(raw)
    if b'"items"' in raw and _decode_shape(raw).items is not UNSET:
        return _decode_wrapped(raw).items
    return _decode_item(raw)


def decode_legacy_selfplay_request(raw: bytes) -> NewWork:
    """Decode a self-play request in the legacy orchestrator's format. Unknown fields become parameters of the item."""
    fields = msgspec.json.decode(raw, type=dict[str, object])
    fields = {"config" if name == "config_key" else name: value for name, value in fields.items() if value is not None}
    item_fields = {name: fields.pop(name) for name in NewWork.__struct_fields__ if name in fields}
    fields.pop(IGNORED_WORK_FIELD, None)
    return msgspec.convert({"params": fields, **item_fields, "work_type": "selfplay"}, NewWork)


def build_submitted_items(
    state: State | None, items: Sequence[NewWork], request_id: str, new_id: Callable[[], str], at_ms: int
) -> list[AddWork]:
    """Return the commands for a request's items. IDs that derive from `request_id` keep a retry from adding more."""
    commands = []
    for number, item in enumerate(items):
        work_id = item.work_id or f"{item.work_type}-{f'{request_id}.{number}' if request_id else new_id()}"
        commands.append(apply_config_defaults(state, build_add_work_command(item, work_id, at_ms)))
    return commands


def build_add_work_command(item: NewWork, work_id: str, at_ms: int) -> AddWork:
    """Return the AddWork command for a submitted work item."""
    params = {key: param_to_string(value) for key, value in item.params.items()}
    board, players = item.board_type, item.num_players
    if isinstance(item.config, str):
        key = item.config
    else:
        extra = dict(item.config)
        key = param_to_string(extra.pop("config_key", ""))
        board = board or param_to_string(extra.pop("board_type", ""))
        seats = param_to_string(extra.pop("num_players", 0))
        players = players or (int(seats) if seats.isdecimal() and len(seats) < 4 else 0)
        params = {**{name: param_to_string(value) for name, value in extra.items()}, **params}
    if not key and board:
        if not players:
            raise Problem(Code.INVALID, f"board_type {board!r} requires num_players to identify a config")
        key = f"{board}_{players}p"
    if reason := explain_unused_gpu_memory(item.needs):
        raise Problem(Code.INVALID, reason)
    inputs, takes = [], []
    for item_input in item.inputs:
        if bool(item_input.digest) == bool(item_input.work):
            raise Problem(Code.INVALID, f"input {item_input.name!r} must specify exactly one of `digest` and `work`")
        if item_input.work:
            takes.append(Take(item_input.name, item_input.work, item_input.output))
        else:
            inputs.append(Input(item_input.name, item_input.digest))
    command = AddWork(
        work=work_id,
        work_type=item.work_type,
        config=key,
        priority=item.priority,
        template=item.template,
        params=params,
        inputs=tuple(inputs),
        depends_on=tuple(dict.fromkeys(item.depends_on)),
        needs=item.needs,
        max_attempts=item.max_attempts,
        timeout_ms=round(item.timeout_seconds * 1000),
        ttl_ms=round(item.ttl_seconds * 1000),
        unique=item.unique,
        at_ms=at_ms,
    )
    return add_upstream_inputs(command, *takes) if takes else command


def apply_config_defaults(state: State | None, command: AddWork) -> AddWork:
    """Fill in the template, parameters, resource needs and model that the item omits from its game config."""
    if state is None:
        return command
    command = work_defaults.apply_work_defaults(state, command)
    template = state.template(command.template)
    return command if template is None else replace(command, params=normalize_values(template.argv, command.params))


def sort_by_dependencies(commands: Sequence[AddWork]) -> tuple[list[int], str]:
    """Return the indexes of new items, each after its dependencies, and a dependency cycle or an empty string.

    The items that a cycle blocks are omitted.
    """
    index_by_id = {command.work: n for n, command in enumerate(commands)}
    dependencies = {
        n: [index_by_id[name] for name in command.depends_on if name in index_by_id]
        for n, command in enumerate(commands)
    }
    sorter = TopologicalSorter(dependencies)
    cycle = ""
    try:
        sorter.prepare()
    except CycleError as error:
        cycle = " -> ".join(commands[n].work for n in reversed(error.args[1]))
    order: list[int] = []
    while ready := sorter.get_ready():
        order += sorted(ready)
        sorter.done(*ready)
    return order, cycle


def validate_item_against_template(state: State, command: AddWork) -> str:
    """Return an error message if the item lacks what its template requires or uses an unsupported engine.

    Return an empty string if the item is valid.
    """
    name, template = command.template, state.template(command.template)
    if command.work in state.work:
        return ""
    if not name:
        # Other items that cannot run their stage's template are left to external workers, which never join a gang.
        missing_values = work_defaults.describe_missing_stage_arguments(state, command) if command.asks_for_gang else ""
        advice = "add them with --input NAME=VALUE or --param NAME=VALUE"
        return f"the item needs several nodes, but is missing {missing_values}; {advice}" if missing_values else ""
    if template is None:
        return f"the setting template/{name} does not exist{known_names_hint(name, state.templates())}"
    parameter_names = ", ".join(sorted(templates.used_parameter_names(template)))
    input_names = work_defaults.list_input_names(command)
    missing = templates.find_placeholders_without_value(template, command, input_names)
    if missing == ["model"] and state.config(command.config) is not None:
        advice = "add the item again when `ringrift-node models` shows a model"
        return f"template {name!r} requires a model, but {command.config} has none yet; {advice}"
    if missing:
        placeholders = " and ".join(f"{{{name}}}" for name in missing)
        return (
            f"template {name!r} requires {placeholders}, which the item does not provide; "
            f"template parameters: {parameter_names}"
        )
    if error := describe_invalid_value(template.argv, command.params):
        return f"template {name!r}: {error}"
    return work_defaults.explain_unsupported_engine(state, name, command.params)


def build_submission_reply(
    state: State | None, commands: Sequence[AddWork], results: Sequence[Result], index: int
) -> AddedItems:
    notes = ItemWarningBuilder(state)
    entries = []
    for command, result in zip(commands, results, strict=True):
        identity = command.work, command.work_type, command.priority, command.config
        if isinstance(result, Rejected):
            entries.append(Added("rejected", *identity, code=result.code, detail=result.detail))
        else:
            is_repeat = bool(result.value.get("repeat"))
            entries.append(Added("added", *identity, is_repeat, note=notes.get_item_warnings(command)))
    rejected_count = sum(1 for entry in entries if entry.code)
    return AddedItems(
        "partial" if rejected_count else "added", len(entries) - rejected_count, rejected_count, entries, index
    )


class ItemWarningBuilder:
    """Builds warnings about the accepted items of one request. Results are cached, since most items share theirs."""

    def __init__(self, state: State | None) -> None:
        self._state = state
        self._note_cache: dict[tuple[str, str, str, Needs | None, tuple[str, ...]], str] = {}

    def get_item_warnings(self, command: AddWork) -> str:
        """Return the warnings for an item, such as parameters that its template does not use or an unknown config."""
        if self._state is None:
            return ""
        cache_key = command.work_type, command.template, command.config, command.needs, tuple(command.params)
        if cache_key not in self._note_cache:
            self._note_cache[cache_key] = self._build_warning_text(self._state, command)
        return self._note_cache[cache_key]

    def _build_warning_text(self, state: State, command: AddWork) -> str:
        notes = []
        if not command.template:
            notes.append(work_defaults.explain_wait_for_external_worker(state, command))
        template = state.template(command.template)
        if template is not None:
            names = templates.used_parameter_names(template)
            # A job can also read parameters from its spec.json, so an unused parameter is not necessarily a mistake.
            known_names = names.union(templates.BUILT_IN)
            unused_names = [name for name in command.params if name not in known_names]
            for name in unused_names[:MAX_NOTED_PARAMS]:
                suggestions = known_names_hint(name, sorted(names))
                notes.append(
                    f"template {command.template!r} does not use {name}, so it is passed only in spec.json{suggestions}"
                )
        return "; ".join([*notes, *work_defaults.list_typo_warnings(state, command)])

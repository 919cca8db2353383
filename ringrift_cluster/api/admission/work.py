"""Items of requests: read, made into commands, and compared with the template that starts their program."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from graphlib import CycleError, TopologicalSorter

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from executors.jobs import templates
from executors.text.suggestions import known_names
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.controllers.work_items import taking
from ringrift_cluster.protocol.base import View, as_text
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import NewItems, NewWork
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.state import State
from statemachine.types import Input, Take

#: parameters that a note names
MOST_NAMED = 8


class _Shape(Struct):
    items: Raw | UnsetType = UNSET


_one = msgspec.json.Decoder(NewWork).decode
_list = msgspec.json.Decoder(list[NewWork]).decode
_object = msgspec.json.Decoder(NewItems).decode
_shape = msgspec.json.Decoder(_Shape).decode


def decode_items(raw: bytes) -> NewWork | list[NewWork]:
    """One object, a list, or {"items": [...]}."""
    if raw.lstrip()[:1] == b"[":
        return _list(raw)
    if b'"items"' in raw and _shape(raw).items is not UNSET:
        return _object(raw).items
    return _one(raw)


def decode_selfplay(raw: bytes) -> NewWork:
    """Selfplay as the former orchestrator was asked for it: what is no field of an item is a parameter."""
    given = msgspec.json.decode(raw, type=dict[str, object])
    given = {"config" if name == "config_key" else name: value for name, value in given.items() if value is not None}
    own = {name: given.pop(name) for name in NewWork.__struct_fields__ if name in given}
    given.pop("force", None)
    return msgspec.convert({"params": given, **own, "work_type": "selfplay"}, NewWork)


def to_command(item: NewWork, work_id: str, at_ms: int) -> AddWork:
    """The command that adds an item of a request."""
    params = {key: as_text(value) for key, value in item.params.items()}
    board, players = item.board_type, item.num_players
    if isinstance(item.config, str):
        key = item.config
    else:
        extra = dict(item.config)
        key = as_text(extra.pop("config_key", ""))
        board = board or as_text(extra.pop("board_type", ""))
        seats = as_text(extra.pop("num_players", 0))
        players = players or (int(seats) if seats.isdecimal() and len(seats) < 4 else 0)
        params = {**{name: as_text(value) for name, value in extra.items()}, **params}
    if not key and board:
        if not players:
            raise Problem(Code.INVALID, f"board_type {board!r} needs num_players beside it to name a config")
        key = f"{board}_{players}p"
    inputs, takes = [], []
    for one in item.inputs:
        if bool(one.digest) == bool(one.work):
            raise Problem(Code.INVALID, f"the input {one.name!r} names a digest or the work that makes it, one of them")
        if one.work:
            takes.append(Take(one.name, one.work, one.output))
        else:
            inputs.append(Input(one.name, one.digest))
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
    return taking(command, *takes) if takes else command


def completed(state: State | None, command: AddWork) -> AddWork:
    """The item with what it does not say and its config does: template, parameters, needs and model."""
    return command if state is None else work_defaults.complete(state, command)


def in_order(commands: Sequence[AddWork], misfits: Mapping[int, str]) -> tuple[list[int], dict[int, str]]:
    """The places of new items, each after those that it depends on, and of the others why they are refused.

    Refused are misfits, what depends on them, and what waits for a circle.
    """
    if not any(command.depends_on for command in commands):
        return [n for n in range(len(commands)) if n not in misfits], dict(misfits)
    places = {command.work: n for n, command in enumerate(commands)}
    before = {n: [places[name] for name in one.depends_on if name in places] for n, one in enumerate(commands)}
    sorter = TopologicalSorter(before)
    circle = ""
    try:
        sorter.prepare()
    except CycleError as error:
        circle = " -> ".join(commands[n].work for n in reversed(error.args[1]))
    order: list[int] = []
    wrong = dict(misfits)
    while ready := sorter.get_ready():
        for n in sorted(ready):
            refused = next((other for other in before[n] if other in wrong), None)
            if refused is not None:
                wrong.setdefault(n, f"it depends on {commands[refused].work!r}, which is refused")
            order.append(n)
        sorter.done(*ready)
    for n in before.keys() - set(order):
        wrong.setdefault(n, f"it would wait for ever, since items depend on each other: {circle}")
    return [n for n in order if n not in wrong], wrong


async def misfits(call: Call, commands: Sequence[AddWork]) -> dict[int, str]:
    """Which of some new items do not fit their templates, by their places, and why."""
    state = call.services.replica.live_state()
    if state is None or not any(misfit(state, command) for command in commands):
        return {}

    def ask(state: State) -> dict[int, str]:
        return {n: text for n, command in enumerate(commands) if (text := misfit(state, command))}

    # This node may not have heard yet how the template was changed.
    return await read_state(call, ask, View(consistency=Consistency.LINEARIZABLE))


def misfit(state: State, command: AddWork) -> str:
    """What a new item lacks for its template, or that its program does not play its engine; empty when it fits."""
    name, template = command.template, state.template(command.template)
    if not name or command.work in state.work:
        return ""
    if template is None:
        return f"no setting template/{name} exists{known_names(name, state.templates())}"
    every = ", ".join(sorted(templates.parameters(template)))
    missing = templates.missing(template, command, work_defaults.inputs_of(command))
    if missing == ["model"] and state.config(command.config) is not None:
        said = "add the item again once `ringrift-node models` shows one"
        return f"{command.config} has no model yet, which the template {name!r} reads; {said}"
    if missing:
        asked = " and ".join(f"{{{name}}}" for name in missing)
        return f"template {name!r} asks for {asked}, which the item does not give; it reads {every}"
    return work_defaults.unplayed(state, name, command.params)


class Notes:
    """What is worth saying about the accepted items of a request, which mostly get the same answer."""

    def __init__(self, state: State | None, commands: Sequence[AddWork]) -> None:
        self._state = state
        self._added = {command.work for command in commands}
        self._said: dict[tuple[str, str, str, tuple[str, ...]], str] = {}

    def on(self, command: AddWork) -> str:
        """Which parameters of an item its template does not name, whether its config has settings, and the like."""
        if self._state is None:
            return ""
        missing = self._missing(self._state, command) if command.depends_on else []
        about = command.work_type, command.template, command.config, (*command.params, *missing)
        if about not in self._said:
            self._said[about] = self._note(self._state, command, missing)
        return self._said[about]

    def _missing(self, state: State, command: AddWork) -> list[str]:
        return [name for name in command.depends_on if name not in state.work and name not in self._added]

    def _note(self, state: State, command: AddWork, missing: Sequence[str]) -> str:
        # At feature level 3 it would have been refused.
        said = [f"it waits for {name!r}, which does not exist" for name in missing[:1]]
        if not command.template:
            said.append(work_defaults.left_to_workers(state, command))
        template = state.template(command.template)
        if template is not None:
            names = templates.parameters(template)
            # Programs read parameters from their spec.json too, so these may be no mistake.
            for name in [one for one in command.params if one not in names.union(templates.BUILT_IN)][:MOST_NAMED]:
                known = known_names(name, sorted(names))
                said.append(f"template {command.template!r} does not name {name}, which is in spec.json alone{known}")
        return "; ".join([*said, *work_defaults.unknown_words(state, command)])

"""Turns the models that the lines of a sweep name into inputs of those lines."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache, partial

from msgspec.structs import replace

from executors.text.shell_lines import MODEL_REFERENCE
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.sweeps import MAX_LINE_INPUTS, SweepLine
from statemachine.errors import Code
from statemachine.state import State
from statemachine.types import Input, is_valid_id


def add_model_inputs(state: State, work_type: str, lines: Sequence[SweepLine]) -> tuple[SweepLine, ...]:
    """Return the lines with an input for each `{model:CONFIG/NAME}`. Raises Problem if a model is not available."""
    get_resolver = cache(partial(PlayerNameResolver, state))

    def find_input(name: str, config: str, model: str) -> Input:
        digest = get_resolver(config).resolve_model_digest(model)
        if digest not in state.artifacts:
            raise Problem(Code.NOT_FOUND, f"the file of {config}/{model} has been deleted; choose another model")
        if not is_valid_id(name) or len(name) > 128:
            raise Problem(Code.INVALID, f"the reference {{{name}}} exceeds 128 characters; shorten it")
        return Input(name, digest)

    def add_inputs(line: SweepLine) -> SweepLine:
        if line.inputs:
            raise Problem(Code.INVALID, "the cluster derives `inputs` from the text; write {model:CONFIG/NAME} instead")
        references = dict.fromkeys(MODEL_REFERENCE.findall(line.text))
        # A line that exists is not queued again, so its models may have expired.
        if not references or f"{work_type}-{line.number}" in state.work:
            return line
        if len(references) > MAX_LINE_INPUTS:
            raise Problem(
                Code.INVALID, f"it names {len(references)} models, but the limit is {MAX_LINE_INPUTS}; split it"
            )
        return replace(line, inputs=tuple(find_input(*reference) for reference in references))

    resolved_lines = []
    for line in lines:
        try:
            resolved_lines.append(add_inputs(line))
        except Problem as problem:
            raise Problem(Code.INVALID, f"line {line.number}: {problem.detail}") from problem
    return tuple(resolved_lines)

"""Replaces secret values in the errors of jobs, which quote the program's output and are replicated to every node."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from statemachine.schema.work import Work
from statemachine.secret_values import MIN_MASKED_CHARS, parse_reference
from statemachine.settings.templates import BRACES, Template
from statemachine.state import State
from statemachine.txn import Txn

_ERROR_FIELDS = ("error", "reason")

#: Maps a secret text to its replacement.
Masks = dict[str, str]


def get_variables_of_item(state: State, item: Work) -> Mapping[str, str]:
    """Return the variables that a user has set for an item's program, with references for their values."""
    program = item.command or state.template(item.spec.template)
    return program.env if program else {}


def mask_error_of_job(state: State, job_id: str, error: str) -> str:
    job = state.jobs.get(job_id)
    item = state.work.get(job.work) if job is not None else None
    return error if item is None else _apply_masks(error, _build_masks(state, [get_variables_of_item(state, item)]))


def mask_stored_errors(txn: Txn) -> None:
    """Mask the errors from before `VOTER_SECRETS` in jobs, work items and events."""
    state = txn.state
    # The error of an item also appears in the items that depend on it, so the values of all templates apply.
    # They are decoded here, because `State.template` has their references only after the transaction.
    texts = [row.value for name, row in sorted(state.settings.items()) if name.startswith("template/")]
    texts += [row.value for _, row in sorted(state.pinned_templates.items())]
    template_masks = _build_masks(state, (msgspec.json.decode(text, type=Template).env for text in texts))
    command_masks = {name: _build_masks(state, [item.command.env]) for name, item in state.work.items() if item.command}

    def mask_text(text: str, key: str) -> str:
        job = state.jobs.get(key)
        return _apply_masks(_apply_masks(text, template_masks), command_masks.get(job.work if job else key, {}))

    for name in sorted(name for name, job in state.jobs.items() if job.error or job.restarts):
        job = state.jobs[name]
        restarts = job.restarts and replace(job.restarts, error=mask_text(job.restarts.error, name))
        if (masked_job := replace(job, error=mask_text(job.error, name), restarts=restarts)) != job:
            txn.jobs.put(name, masked_job)
    for name in sorted(name for name, item in state.work.items() if item.reason):
        if (reason := mask_text(state.work[name].reason, name)) != state.work[name].reason:
            txn.work.change(name, reason=reason)
    # A transaction only appends events. No follower applies this command, so the digest need not cover the change.
    for name, event in state.events.items():
        errors = {field: mask_text(text, event.key) for field, text in event.detail.items() if field in _ERROR_FIELDS}
        state.events[name] = replace(event, detail=event.detail | errors)


def _build_masks(state: State, environments: Iterable[Mapping[str, str]]) -> Masks:
    """Map each value, and each of its parts between placeholders, to `$NAME`."""
    masks: Masks = {}
    for variables in environments:
        for name, reference in sorted(variables.items()):
            for value in state.secrets.get_values([parse_reference(reference)]).values():
                texts = (text for text in (value, *BRACES.split(value)[::2]) if len(text) >= MIN_MASKED_CHARS)
                # A replacement is never longer than its text, because an error has a maximum length.
                masks |= {text: f"${name}"[: len(text)] for text in texts}
    return masks


def _apply_masks(error: str, masks: Masks) -> str:
    for text, replacement in masks.items():
        error = error.replace(text, replacement)
    return error

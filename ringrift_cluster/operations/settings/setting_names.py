"""Rejects misspelled names in settings, which would otherwise be stored and have no effect.

The check runs in the API rather than the state machine, so that Raft logs that contain such settings still replay.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from executors.text.suggestions import find_similar_names
from statemachine import settings as st
from statemachine.feature_levels import NEWEST
from statemachine.settings import codec as settings_codec
from statemachine.state import State

WORK_TYPES = ("default", "selfplay", "training", "evaluation", "initial")
FILE_KINDS = ("default", "model", "games", "records", "training-state", "checkpoint")


def explain_misspelled_name(name: str, controllers: Collection[str]) -> str:
    """Return an error message with a suggestion if `name` is a misspelled setting name, or an empty string."""
    group, separator, key = name.partition("/")
    if group == "controller" and key and key not in controllers:
        if key in ("scaling", "autoscaling"):
            return (
                f"unknown controller {key!r}; "
                "to disable autoscaling, run `ringrift-node settings change autoscaling enabled=false`"
            )
        suggestion = _format_did_you_mean_hint(key, controllers, prefix="controller/")
        return f"unknown controller {key!r}{suggestion}; valid controllers: {', '.join(sorted(controllers))}"
    if group not in settings_codec.GROUPS and (
        suggestion := _format_did_you_mean_hint(group, settings_codec.GROUPS, suffix=separator + key)
    ):
        return f"unknown setting {name!r}{suggestion}; valid settings: {settings_codec.describe_setting_names(NEWEST)}"
    return ""


def explain_misspelled_work_or_file_type(state: State, name: str, value: Struct) -> str:
    """Return an error message if the setting misspells a built-in work type or artifact kind, or an empty string.

    Users can define their own types and kinds. A name is therefore rejected only if it is one typo away from a built-in
    name and is not already used by the cluster or the stored setting.
    """
    setting = state.settings.get(name)
    stored = (
        {
            field: keys
            for field, keys, _ in _list_fields_keyed_by_work_or_file_type(
                settings_codec.decode_setting_json(name, setting.value)
            )
        }
        if setting
        else {}
    )
    for field, keys, built_in in _list_fields_keyed_by_work_or_file_type(value):
        for key in keys:
            similar_keys = (other for other in built_in if key != other and _are_one_edit_apart(key.lower(), other))
            intended = next(similar_keys, "")
            if intended and key not in stored.get(field, ()) and not _is_work_or_file_type_in_use(state, key):
                return (
                    f"{field} has the key {key!r}, which no work item or template uses (did you mean {intended}?); "
                    "to use a custom name, add its work item or template first"
                )
    return ""


def _list_fields_keyed_by_work_or_file_type(value: Struct) -> Iterator[tuple[str, Mapping[str, int], tuple[str, ...]]]:
    """Yield each field of a setting that is keyed by work type or file kind, with its value and the built-in keys."""
    if isinstance(value, st.Timing):
        yield "lease_ms", value.lease_ms, WORK_TYPES
        yield "timeout_ms", value.timeout_ms, WORK_TYPES
    elif isinstance(value, st.Schedule):
        yield "shares", value.shares, WORK_TYPES
    elif isinstance(value, st.Artifacts):
        yield "copies", value.copies, FILE_KINDS


def _is_work_or_file_type_in_use(state: State, key: str) -> bool:
    templates = state.templates()
    return (
        key in templates
        or bool(state.index.classes.get(key))
        or any(key in template.require_outputs for template in templates.values())
        or any(rule.kind == key for template in templates.values() for rule in template.outputs)
    )


def _are_one_edit_apart(given: str, known: str) -> bool:
    """Return whether the names differ by one changed, added, dropped or swapped letter.

    A numeric suffix, as in `training2`, is not treated as a typo.
    """
    if given.rstrip("0123456789") == known != given:
        return False
    prefix_length = next((n for n, letter in enumerate(given) if letter != known[n : n + 1]), len(given))
    a, b = given[prefix_length:], known[prefix_length:]
    return a[1:] == b[1:] or a[1:] == b or a == b[1:] or a[:2][::-1] + a[2:] == b


def _format_did_you_mean_hint(given: str, names: Collection[str], prefix: str = "", suffix: str = "") -> str:
    matches = find_similar_names(given, names, most=1)
    return f" (did you mean {prefix}{matches[0]}{suffix}?)" if matches else ""

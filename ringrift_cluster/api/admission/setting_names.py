"""Refusal of misspelled names in settings, which would be stored and have no effect.

The API checks them, not the state machine, so logs that contain such settings still replay.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from executors.text.suggestions import similar
from ringrift_cluster.controllers.manager import POLICIES
from statemachine import settings as st
from statemachine.settings import codec as settings_codec
from statemachine.state import State

WORK_TYPES = ("default", "selfplay", "training", "evaluation", "initial")
FILE_KINDS = ("default", "model", "games", "checkpoint")


def name_problem(name: str, level: int) -> str:
    """Return why no setting can have this name, with a suggestion; empty when it is valid or nothing is similar."""
    group, separator, key = name.partition("/")
    if group == "controller" and key and key not in POLICIES:
        if key in ("scaling", "autoscaling"):
            return f"no controller is called {key!r}; use `ringrift-node settings change autoscaling enabled=false`"
        suggestion = _suggestion(key, POLICIES, prefix="controller/")
        return f"no controller is called {key!r}{suggestion}; controllers are {', '.join(sorted(POLICIES))}"
    groups = settings_codec.groups_at(level)
    if group not in settings_codec.GROUPS and (suggestion := _suggestion(group, groups, suffix=separator + key)):
        return f"no setting is called {name!r}{suggestion}; settings are {settings_codec.names_at(level)}"
    return ""


def key_problem(state: State, name: str, value: Struct) -> str:
    """Return which work type or file kind in a setting is a misspelling of a built-in one; empty when none is.

    Users define types and kinds of their own, so only a name that is one typing error away is refused, and only if
    neither the cluster nor the stored setting has it already.
    """
    row = state.settings.get(name)
    stored = {field: keys for field, keys, _ in _maps(settings_codec.decode(name, row.value))} if row else {}
    for field, keys, built_in in _maps(value):
        for key in keys:
            meant = next((known for known in built_in if key != known and _one_edit_apart(key.lower(), known)), "")
            if meant and key not in stored.get(field, ()) and not _is_in_use(state, key):
                return (
                    f"{field} has the key {key!r}, which no work item or template uses (did you mean {meant}?); "
                    "for a name of your own, add its work item or template first"
                )
    return ""


def _maps(value: Struct) -> Iterator[tuple[str, Mapping[str, int], tuple[str, ...]]]:
    """Yield each field of a setting that is keyed by work type or file kind, with its value and the built-in keys."""
    if isinstance(value, st.Timing):
        yield "lease_ms", value.lease_ms, WORK_TYPES
        yield "timeout_ms", value.timeout_ms, WORK_TYPES
    elif isinstance(value, st.Schedule):
        yield "shares", value.shares, WORK_TYPES
    elif isinstance(value, st.Artifacts):
        yield "copies", value.copies, FILE_KINDS


def _is_in_use(state: State, key: str) -> bool:
    templates = state.templates()
    return (
        key in templates
        or bool(state.index.classes.get(key))
        or any(key in template.require_outputs for template in templates.values())
        or any(rule.kind == key for template in templates.values() for rule in template.outputs)
    )


def _one_edit_apart(given: str, known: str) -> bool:
    """Return whether one changed, added, dropped or swapped letter explains the difference. `training2` is a name."""
    if given.rstrip("0123456789") == known != given:
        return False
    same = next((n for n, letter in enumerate(given) if letter != known[n : n + 1]), len(given))
    a, b = given[same:], known[same:]
    return a[1:] == b[1:] or a[1:] == b or a == b[1:] or a[:2][::-1] + a[2:] == b


def _suggestion(given: str, names: Collection[str], prefix: str = "", suffix: str = "") -> str:
    meant = similar(given, names, most=1)
    return f" (did you mean {prefix}{meant[0]}{suffix}?)" if meant else ""

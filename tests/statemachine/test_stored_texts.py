"""Stored texts keep their released wording below feature level 4."""

from __future__ import annotations

import hashlib
from string import Formatter

from statemachine import stored_texts
from statemachine.stored_texts import VersionedMessage

TEXTS = [text for text in vars(stored_texts).values() if isinstance(text, VersionedMessage)]


def field_names(template: str) -> set[str]:
    return {name for _, name, _, _ in Formatter().parse(template) if name is not None}


def test_both_wordings_have_the_same_fields():
    for text in TEXTS:
        assert field_names(text.current) == field_names(text.legacy), text


def test_the_released_wording_is_unchanged():
    """The golden logs do not contain every text, and any edit would make replicas of two releases diverge."""
    released = "\n".join(sorted(text.legacy for text in TEXTS))
    assert hashlib.sha256(released.encode()).hexdigest()[:16] == "5100230e5dfba954"

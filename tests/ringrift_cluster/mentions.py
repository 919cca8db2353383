"""Checks of the values in a message that do not depend on its wording."""

from __future__ import annotations

import re


def naming(*values: object) -> str:
    """Return a pattern for `pytest.raises` that finds every value as a whole word, in any order."""
    return "(?s)" + "".join(rf"(?=.*(?<!\w){re.escape(str(value))}(?!\w))" for value in values)


def mentions(message: object, *values: object) -> bool:
    """Return whether the message contains every value as a whole word."""
    return re.match(naming(*values), str(message)) is not None

"""Checks that a message contains certain values, whatever its wording is."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeVar

import pytest

Error = TypeVar("Error", bound=BaseException)


def mentions(message: str, *values: object) -> bool:
    """Return whether the message contains every value as a whole word. A string may list several, with spaces."""
    words = [word for value in values for word in (value.split() if isinstance(value, str) else [str(value)])]
    return all(re.search(rf"(?<!\w){re.escape(word)}(?!\w)", message) for word in words)


@contextmanager
def raises_with(error_type: type[Error], *values: object) -> Iterator[pytest.ExceptionInfo[Error]]:
    """Expect an exception whose message mentions these values."""
    with pytest.raises(error_type) as caught:
        yield caught
    assert mentions(str(caught.value), *values), f"expected {values} in: {caught.value}"

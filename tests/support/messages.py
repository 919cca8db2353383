"""Helpers that assert the values in a message without depending on its wording."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest


def numbers_in(message: str) -> set[float]:
    """Return the numbers in a message. Digits in a name, such as `hex8_2p` or `gpu-1`, are not a number."""
    return {float(number) for number in re.findall(r"(?<![\w.-])-?\d+(?:\.\d+)?", message)}


def integers_in(message: str) -> list[int]:
    """Return the integers in a message in order, without digits that are part of a name or a decimal."""
    return [int(digits) for digits in re.findall(r"(?<![\w./-])\d+(?![\w/]|\.\d)", message)]


def words_in(message: str) -> set[str]:
    """Return the words of a message, so that a short name is not found inside another word."""
    return set(re.findall(r"[\w-]+", message))


def build_mention_pattern(*values: object) -> str:
    """Return a pattern that finds every value as a whole word, in any order. A string may list several values."""
    words = [word for value in values for word in str(value).split()]
    return r"(?s)\A" + "".join(f"(?=.*{_whole_word(word)})" for word in words)


def _whole_word(word: str) -> str:
    before = r"(?<!\w)" if re.match(r"\w", word) else ""
    after = r"(?!\w)" if re.search(r"\w$", word) else ""
    return before + re.escape(word) + after


def mentions(message: object, *values: object) -> bool:
    """Return whether the message contains every value as a whole word."""
    return re.match(build_mention_pattern(*values), str(message)) is not None


@contextmanager
def raises_with[Error: BaseException](
    error_type: type[Error], *values: object
) -> Iterator[pytest.ExceptionInfo[Error]]:
    """Expect an exception whose message mentions these values."""
    with pytest.raises(error_type, match=build_mention_pattern(*values)) as caught:
        yield caught

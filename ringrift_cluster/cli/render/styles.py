"""Colours for terminal output.

A style travels beside its text and becomes an escape sequence only when the text is printed, after the text's own
control characters have been escaped. Text from the cluster therefore cannot control the terminal.
"""

from __future__ import annotations

import os
import re
from enum import StrEnum
from typing import Self, TextIO


class Style(StrEnum):
    """A text style. The value is the parameter of its SGR escape sequence."""

    PLAIN = ""
    BOLD = "1"
    DIM = "2"
    BAD = "31"
    GOOD = "32"
    WARNING = "33"
    ACTIVE = "36"
    #: Plain text that a user or a program wrote. See `mark_verbatim`.
    VERBATIM = "0"


_STATES = {
    Style.GOOD: "ok healthy alive up ready succeeded completed passed accepted promoted champion valid synced",
    Style.ACTIVE: "running claimed starting stopping syncing active busy leader",
    Style.WARNING: (
        "pending queued waiting paused draining drained suspect disconnected degraded warn warning inconclusive late"
    ),
    Style.BAD: "failed fail error dead down lost unreachable unhealthy rejected expired quarantined regressed",
    Style.DIM: "cancelled stopped replaced skipped skip retired disabled dismissed revoked",
}
STATE_STYLES = {state: style for style, states in _STATES.items() for state in states.split()}
_NON_WORD = re.compile(r"\W")


class Styled(str):
    """A string whose parts have styles. String operations, including f-strings, return the plain text."""

    __slots__ = ("parts",)
    #: Each part's text and its SGR parameters, which are usually a `Style`.
    parts: tuple[tuple[str, str], ...]

    def __new__(cls, *parts: tuple[str, str]) -> Self:
        styled = super().__new__(cls, "".join([text for text, _ in parts]))
        styled.parts = parts
        return styled


def style_text(text: str, style: Style) -> Styled:
    return Styled((text, style))


def mark_verbatim(text: str) -> Styled:
    """Mark a user's or a program's text, so that the commands in it are not taken for suggestions and completed."""
    return Styled((text, Style.VERBATIM))


def style_state(state: str) -> Styled:
    """Colour a state such as `failed` or `running (attempt 2)` according to its first word."""
    first_word = _NON_WORD.split(state, maxsplit=1)[0].lower()
    return style_text(str(state), STATE_STYLES.get(first_word, Style.PLAIN))


def join_styled(*texts: str) -> Styled:
    """Concatenate plain and styled strings, keeping their styles."""
    return Styled(*(part for text in texts for part in get_styled_parts(text)))


def get_styled_parts(text: str) -> tuple[tuple[str, str], ...]:
    return text.parts if isinstance(text, Styled) else ((text, Style.PLAIN),)


def copy_styles(source: str, text: str) -> str:
    """Apply the styles of `source` to `text`, which is `source` with other white space or with its end cut off."""
    if not isinstance(source, Styled):
        return text
    parts: list[tuple[str, str]] = []
    for part, style in source.parts:
        visible_count = len("".join(part.split()))
        match = re.match(rf"(\s*)((?:\s*\S){{0,{visible_count}}})", text)
        assert match is not None
        parts += [(match[1], Style.PLAIN), (match[2], style)]
        text = text[match.end() :]
    return Styled(*parts, (text, Style.PLAIN))


def encode_styles(text: str) -> str:
    """Return the text with an escape sequence around each styled part."""
    if not isinstance(text, Styled):
        return text
    return "".join(
        f"\x1b[{style}m{part}\x1b[0m" if part and style not in (Style.PLAIN, Style.VERBATIM) else part
        for part, style in get_styled_parts(text)
    )


def should_use_color(stream: TextIO) -> bool:
    """Return whether to print colours. NO_COLOR takes precedence over FORCE_COLOR."""
    if os.environ.get("NO_COLOR"):
        return False
    if forced := os.environ.get("FORCE_COLOR"):
        return forced not in ("0", "false")
    return stream.isatty() and os.environ.get("TERM") != "dumb"

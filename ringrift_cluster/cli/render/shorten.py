"""Shortens text and IDs to a width. An ellipsis marks each omission."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from ringrift_cluster.cli.render.styles import copy_styles

ELLIPSIS = "\u2026"


def measure_display_width(text: str) -> int:
    """Return the width of the text in terminal columns."""
    if text.isascii() or text.replace(ELLIPSIS, "").isascii():
        return len(text)
    # Imported here because the import is slow.
    from rich.cells import cell_len

    return cell_len(text)


def shorten_text(text: str, width: int) -> str:
    """Cut off the end of a text that is wider than `width`."""
    if measure_display_width(text) <= width:
        return text
    head = text[: width - 1]
    while measure_display_width(head) >= width:
        head = head[:-1]
    return copy_styles(text, head.rstrip() + ELLIPSIS)


def shorten_ids(ids: Iterable[str], width: int) -> dict[str, str] | None:
    """Map each ID that is longer than `width` to `HEAD\u2026TAIL`, which matches no other of the IDs.

    Related IDs usually differ at their ends, so the middle is omitted. Commands accept the shortened form. Returns None
    if the IDs cannot be distinguished at this width.
    """
    distinct_ids = set(ids)
    remaining_ids = {name for name in distinct_ids if len(name) > width}
    shortened: dict[str, str] = {}
    for head_length in sorted(range(1, width), key=lambda length: abs(length - width // 2)):
        if not remaining_ids:
            break
        tail_length = width - 1 - head_length
        forms = {name: name[:head_length] + ELLIPSIS + name[len(name) - tail_length :] for name in distinct_ids}
        counts = Counter(forms.values())
        shortened |= {name: forms[name] for name in remaining_ids if counts[forms[name]] == 1}
        remaining_ids -= shortened.keys()
    return None if remaining_ids else shortened

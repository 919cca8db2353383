"""Validates `Range` headers before a file is served. Anything but a single byte range gets the whole file.

RFC 9110 allows a server to ignore multiple ranges. They are cheap to request, but can cost the server a thousand small
reads.
"""

from __future__ import annotations

import re

from ringrift_cluster.protocol.problems import Problem

_SINGLE_RANGE = re.compile(rb"bytes=(?:([0-9]{1,18})-([0-9]{0,18})|-([0-9]{1,18}))")


def drop_unsupported_range_header(headers: list[tuple[bytes, bytes]], size_bytes: int, what: str) -> None:
    """Remove any `Range` header that is not a single byte range from `headers`.

    Raises Problem if the range is outside the file. `what` is the name of the file in the error message.
    """
    range_values = [value for name, value in headers if name == b"range"]
    if not range_values:
        return
    match = _SINGLE_RANGE.fullmatch(range_values[0]) if len(range_values) == 1 else None
    first, last, suffix = match.groups() if match else (None, None, None)
    if match is None or (first and last and int(last) < int(first)):
        headers[:] = [header for header in headers if header[0] != b"range"]
        return
    # A suffix range asks for the last bytes of the file.
    offset = int(first) if first is not None else max(size_bytes - int(suffix or b"0"), 0)
    if offset >= size_bytes:
        response_headers = {"content-range": f"bytes */{size_bytes}"}
        raise Problem(
            "range_not_satisfiable", f"the range is outside {what}, which has {size_bytes} bytes", response_headers
        )

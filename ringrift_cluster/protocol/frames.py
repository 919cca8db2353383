"""Length-prefixed framing for byte streams. A frame is a 4-byte big-endian length followed by the payload."""

from __future__ import annotations

from struct import Struct

import msgspec

_LENGTH = Struct(">I")


class BrokenFrame(msgspec.DecodeError):
    """The data is not a valid frame. The message gives the reason."""


def encode_frame(payload: bytes, max_bytes: int) -> bytes:
    """Encode one frame. Raises BrokenFrame if the payload exceeds `max_bytes`."""
    _check_frame_length(len(payload), max_bytes)
    return _LENGTH.pack(len(payload)) + payload


class FrameDecoder:
    """Splits a byte stream into frame payloads. It buffers at most one incomplete frame."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._buffer = bytearray()

    @property
    def has_partial_frame(self) -> bool:
        """Whether an incomplete frame is buffered."""
        return bool(self._buffer)

    def feed(self, data: bytes) -> list[bytes]:
        """Append `data` and return the payloads of all frames that are now complete. Raises BrokenFrame."""
        self._buffer += data
        payloads: list[bytes] = []
        start = 0
        with memoryview(self._buffer) as buffer:
            while len(buffer) - start >= _LENGTH.size:
                (length,) = _LENGTH.unpack_from(buffer, start)
                _check_frame_length(length, self._max_bytes)
                payload_start = start + _LENGTH.size
                if len(buffer) < payload_start + length:
                    break
                payloads.append(bytes(buffer[payload_start : payload_start + length]))
                start = payload_start + length
        del self._buffer[:start]
        return payloads


def _check_frame_length(length: int, max_bytes: int) -> None:
    if length > max_bytes:
        raise BrokenFrame(f"a frame of {length} bytes exceeds the limit of {max_bytes} bytes")

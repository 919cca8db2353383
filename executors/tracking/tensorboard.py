"""Event files as TensorBoard reads them: the losses of a program, by step.

A file is a sequence of records: length, checksum of the length, data, checksum of the data. The data is a message
`Event` of TensorFlow as a protocol buffer, of which only the fields of numbers by step are written and read.

A killed node leaves half a record at the end, a failing disk any damage. Whatever is whole is read, and `mend` removes
the rest, since TensorBoard reads nothing behind it.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from executors.storage.durable_files import write_atomically

#: what begins each file
VERSION = "brain.Event:2"
#: longer records are damage: one has a few names and numbers
MAX_RECORD_BYTES = 64 * 1024
_HEAD = struct.Struct("<QI")
_CHECK = struct.Struct("<I")
#: where a length may stand: it has two bytes, and six that are zero
_LENGTH = re.compile(rb"(?=(..\0\0\0\0\0\0))", re.DOTALL)
_MASK = 0xA282EAD8
#: wire types of protocol buffers
_VARINT, _DOUBLE, _BYTES, _FLOAT = 0, 1, 2, 5
#: fields of Event, Summary and Summary.Value
_AT, _STEP, _VERSION, _SUMMARY = 1, 2, 3, 5
_VALUE = 1
_TAG, _NUMBER = 1, 2


class Point(NamedTuple):
    """What a program said at one step; `at_s` is wall time."""

    step: int
    at_s: float
    values: Mapping[str, float]


def encode(points: Iterable[Point]) -> bytes:
    """Records to append to a file."""
    return b"".join(_record(_event(point)) for point in points)


def beginning(at_s: float) -> bytes:
    """What a file begins with."""
    return _record(_version(at_s))


def decode(data: bytes) -> tuple[list[Point], int]:
    """The points in the whole records of a part of a file, and how many bytes these take; damage is passed over."""
    points, end = [], 0
    for start, record in _records(data):
        end = start + _HEAD.size + len(record) + _CHECK.size
        if (point := _point(record)) is not None:
            points.append(point)
    return points, end


def mend(path: Path) -> bool:
    """Remove what is damaged from a file that nobody writes to; False when all of it is whole. Raises OSError."""
    data = path.read_bytes()
    whole = mended(data)
    if whole == data:
        return False
    write_atomically(path, whole)
    return True


def mended(data: bytes) -> bytes:
    """The whole records of a file, with a beginning."""
    records = [record for _, record in _records(data)]
    if not records or not any(number == _VERSION for number, _ in _fields(records[0])):
        records.insert(0, _version(next((point.at_s for point in map(_point, records) if point), 0.0)))
    return b"".join(map(_record, records))


# Records


def _table() -> tuple[int, ...]:
    found = []
    for value in range(256):
        for _ in range(8):
            value = (value >> 1) ^ (0x82F63B78 if value & 1 else 0)
        found.append(value)
    return tuple(found)


_TABLE = _table()


def checksum(data: bytes) -> int:
    """The CRC-32C of some bytes, masked as in TensorFlow's records."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + _MASK) & 0xFFFFFFFF


def _record(data: bytes) -> bytes:
    length = struct.pack("<Q", len(data))
    return length + _CHECK.pack(checksum(length)) + data + _CHECK.pack(checksum(data))


def _records(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Each whole record and where it begins."""
    at = 0
    while at + _HEAD.size <= len(data):
        length, check = _HEAD.unpack_from(data, at)
        start = at + _HEAD.size
        end = start + length
        if length <= MAX_RECORD_BYTES and end + _CHECK.size <= len(data) and checksum(data[at : at + 8]) == check:
            record = data[start:end]
            if checksum(record) == _CHECK.unpack_from(data, end)[0]:
                yield at, record
                at = end + _CHECK.size
                continue
        found = _LENGTH.search(data, at + 1)
        if found is None:
            return
        at = found.start()


# Messages


def _version(at_s: float) -> bytes:
    return _field(_AT, _DOUBLE, struct.pack("<d", at_s)) + _text(_VERSION, VERSION.encode())


def _event(point: Point) -> bytes:
    values = b"".join(
        _text(_VALUE, _text(_TAG, name.encode()) + _field(_NUMBER, _FLOAT, struct.pack("<f", _float32(value))))
        for name, value in point.values.items()
    )
    step = _field(_STEP, _VARINT, _varint(point.step))
    return _field(_AT, _DOUBLE, struct.pack("<d", point.at_s)) + step + _text(_SUMMARY, values)


def _float32(value: float) -> float:
    """A number that has room in four bytes."""
    return value if not math.isfinite(value) or abs(value) < 3.4e38 else math.copysign(math.inf, value)


def _field(number: int, kind: int, value: bytes) -> bytes:
    return _varint(number << 3 | kind) + value


def _text(number: int, value: bytes) -> bytes:
    return _field(number, _BYTES, _varint(len(value)) + value)


def _varint(value: int) -> bytes:
    found = bytearray()
    while value > 0x7F:
        found.append(value & 0x7F | 0x80)
        value >>= 7
    found.append(value)
    return bytes(found)


def _point(event: bytes) -> Point | None:
    """None for an event that has no numbers."""
    try:
        fields = dict(_fields(event))
        values = {}
        for _, value in _fields(fields.get(_SUMMARY, b"")):
            parts = dict(_fields(value))
            if _TAG in parts and _NUMBER in parts:
                values[parts[_TAG].decode()] = struct.unpack("<f", parts[_NUMBER])[0]
        at_s = struct.unpack("<d", fields[_AT])[0] if _AT in fields else 0.0
        step = int.from_bytes(fields.get(_STEP, b""), "little")
    except (ValueError, IndexError, struct.error):
        return None  # of another program, or of another release
    return Point(step, at_s, values) if values else None


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """The fields of a message; the value of a varint as eight little-endian bytes. Raises ValueError and IndexError."""
    at = 0
    while at < len(message):
        key, at = _read_varint(message, at)
        kind = key & 7
        if kind == _VARINT:
            value, at = _read_varint(message, at)
            yield key >> 3, (value & 0xFFFFFFFFFFFFFFFF).to_bytes(8, "little")
            continue
        length = {_DOUBLE: 8, _FLOAT: 4}.get(kind)
        if kind == _BYTES:
            length, at = _read_varint(message, at)
        if length is None or at + length > len(message):
            raise ValueError("no message")
        yield key >> 3, message[at : at + length]
        at += length


def _read_varint(message: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = message[at]
        value |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if byte < 0x80:
            return value, at

"""Reads and writes TensorBoard event files that contain a program's scalars by step.

A file is a sequence of records, each consisting of a length, a checksum of the length, the data, and a checksum of the
data. The data is a TensorFlow `Event` protocol buffer, of which only the fields for scalar values are supported.

A killed node can leave a partial record at the end, and a failing disk can corrupt any record. Readers here skip
corrupt records. `repair_event_file` removes them, because TensorBoard stops reading at the first corrupt record.
"""

from __future__ import annotations

import math
import os
import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import BinaryIO, NamedTuple

from executors.protobuf import (
    DOUBLE,
    FLOAT,
    VARINT,
    encode_bytes_field,
    encode_field,
    encode_varint,
    iter_fields,
)
from executors.storage.durable_files import write_atomically

#: The version string in the first record of every file.
VERSION = "brain.Event:2"
#: Longer records are treated as corrupt, because a record holds only a few names and numbers.
MAX_RECORD_BYTES = 64 * 1024
_HEAD = struct.Struct("<QI")
_CHECK = struct.Struct("<I")
#: Matches a possible record length field, which is two arbitrary bytes followed by six zero bytes.
_LENGTH = re.compile(rb"(?=(..\0\0\0\0\0\0))", re.DOTALL)
#: Matches the field headers of a summary, its first value and that value's tag, and captures the length of the tag.
_FIRST_TAG = re.compile(rb"\*[\x80-\xff]?.\n[\x80-\xff]?.\n(.)", re.DOTALL)
_MASK = 0xA282EAD8
#: Field numbers in the Event, LogMessage, Summary and Summary.Value messages.
_AT, _STEP, _VERSION, _SUMMARY, _LOG = 1, 2, 3, 5, 6
_MESSAGE = 2
_VALUE = 1
_TAG, _NUMBER, _TENSOR = 1, 2, 8
#: Field numbers in the TensorProto message, in which TensorFlow 2 stores scalars.
_DATA_TYPE, _CONTENT, _FLOATS, _DOUBLES = 1, 4, 5, 6
#: The `struct` formats of the tensor data types DT_FLOAT and DT_DOUBLE.
_TENSOR_FORMATS = {1: "<f", 2: "<d"}


class ScalarPoint(NamedTuple):
    """The values that a program reported at one step. `at_s` is the wall-clock time."""

    step: int
    at_s: float
    values: Mapping[str, float]
    #: In a point without values, a description of everything that the recording has omitted so far.
    omitted: str = ""


def encode_points(points: Iterable[ScalarPoint]) -> bytes:
    """Encode points as records that can be appended to an event file."""
    return b"".join(_encode_record(_encode_point_event(point)) for point in points)


def encode_file_header(at_s: float) -> bytes:
    """Return the version record that starts an event file."""
    return _encode_record(_encode_version_event(at_s))


def decode_points(data: bytes) -> tuple[list[ScalarPoint], int]:
    """Return the points in the valid records of `data`, and the offset after the last one. Skip corrupt records."""
    points, end = [], 0
    for start, record in _iter_valid_records(data):
        end = start + _HEAD.size + len(record) + _CHECK.size
        if (point := _decode_point(record)) is not None:
            points.append(point)
    return points, end


def read_records_by_tag(file: BinaryIO, max_records: int) -> dict[bytes, list[bytes]]:
    """Read records from the current position of a trainer's event file, grouped by the tag of their first value.

    The file is left at the first unread record. Large records, such as images, are skipped without reading them. The
    records are neither verified nor decoded, which takes far longer; pass a sample of them to `decode_points`.
    """
    records: dict[bytes, list[bytes]] = {}
    offset, size = file.tell(), os.fstat(file.fileno()).st_size
    for _ in range(max_records):
        head = file.read(_HEAD.size)
        if len(head) < _HEAD.size:
            break
        length, _ = _HEAD.unpack(head)
        end = offset + _HEAD.size + length + _CHECK.size
        if end > size:
            break
        if length > MAX_RECORD_BYTES:
            file.seek(end)
        elif match := _FIRST_TAG.search(data := file.read(length + _CHECK.size)):
            records.setdefault(data[match.end() : match.end() + match[1][0]], []).append(head + data)
        offset = end
    file.seek(offset)
    return records


def repair_event_file(path: Path) -> bool:
    """Remove corrupt records from a file that has no writer. Return whether the file changed. Raises OSError."""
    data = path.read_bytes()
    repaired = drop_corrupt_records(data)
    if repaired == data:
        return False
    write_atomically(path, repaired)
    return True


def drop_corrupt_records(data: bytes) -> bytes:
    """Return only the valid records of an event file, adding a version record if it is missing."""
    records = [record for _, record in _iter_valid_records(data)]
    if not records or not any(number == _VERSION for number, _ in iter_fields(records[0])):
        records.insert(
            0, _encode_version_event(next((point.at_s for point in map(_decode_point, records) if point), 0.0))
        )
    return b"".join(map(_encode_record, records))


# Records


def _build_crc_table() -> tuple[int, ...]:
    table = []
    for value in range(256):
        for _ in range(8):
            value = (value >> 1) ^ (0x82F63B78 if value & 1 else 0)
        table.append(value)
    return tuple(table)


_CRC_TABLE = _build_crc_table()


def masked_crc32c(data: bytes) -> int:
    """Return the CRC-32C of `data`, masked as TensorFlow's record format requires."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + _MASK) & 0xFFFFFFFF


def _encode_record(data: bytes) -> bytes:
    length = struct.pack("<Q", len(data))
    return length + _CHECK.pack(masked_crc32c(length)) + data + _CHECK.pack(masked_crc32c(data))


def _iter_valid_records(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and data of each valid record."""
    offset = 0
    while offset + _HEAD.size <= len(data):
        length, length_checksum = _HEAD.unpack_from(data, offset)
        start = offset + _HEAD.size
        end = start + length
        if (
            length <= MAX_RECORD_BYTES
            and end + _CHECK.size <= len(data)
            and masked_crc32c(data[offset : offset + 8]) == length_checksum
        ):
            record = data[start:end]
            if masked_crc32c(record) == _CHECK.unpack_from(data, end)[0]:
                yield offset, record
                offset = end + _CHECK.size
                continue
        candidate = _LENGTH.search(data, offset + 1)
        if candidate is None:
            return
        offset = candidate.start()


# Messages


def _encode_version_event(at_s: float) -> bytes:
    return encode_field(_AT, DOUBLE, struct.pack("<d", at_s)) + encode_bytes_field(_VERSION, VERSION.encode())


def _encode_point_event(point: ScalarPoint) -> bytes:
    at = encode_field(_AT, DOUBLE, struct.pack("<d", point.at_s))
    if point.omitted:
        return at + encode_bytes_field(_LOG, encode_bytes_field(_MESSAGE, point.omitted.encode()))
    values = b"".join(
        encode_bytes_field(
            _VALUE,
            encode_bytes_field(_TAG, name.encode())
            + encode_field(_NUMBER, FLOAT, struct.pack("<f", _convert_float32_overflow_to_inf(value))),
        )
        for name, value in point.values.items()
    )
    step = encode_field(_STEP, VARINT, encode_varint(point.step))
    return at + step + encode_bytes_field(_SUMMARY, values)


def _convert_float32_overflow_to_inf(value: float) -> float:
    """Convert a value that is too large for a 32-bit float to infinity."""
    return value if not math.isfinite(value) or abs(value) < 3.4e38 else math.copysign(math.inf, value)


def _decode_point(event: bytes) -> ScalarPoint | None:
    """Decode an event into a point, or return None if it has no scalar values and no message."""
    try:
        fields = dict(iter_fields(event))
        values = {}
        for _, value in iter_fields(fields.get(_SUMMARY, b"")):
            parts = dict(iter_fields(value))
            if _TAG in parts and _NUMBER in parts:
                values[parts[_TAG].decode()] = struct.unpack("<f", parts[_NUMBER])[0]
            elif _TAG in parts and (scalar := _decode_scalar_tensor(parts.get(_TENSOR, b""))) is not None:
                values[parts[_TAG].decode()] = scalar
        at_s = struct.unpack("<d", fields[_AT])[0] if _AT in fields else 0.0
        step = int.from_bytes(fields.get(_STEP, b""), "little")
        omitted = dict(iter_fields(fields[_LOG])).get(_MESSAGE, b"").decode() if _LOG in fields else ""
    except ValueError, IndexError, struct.error:
        return None  # The event was written by another program or release.
    return ScalarPoint(step, at_s, values, omitted) if values or omitted else None


def _decode_scalar_tensor(tensor: bytes) -> float | None:
    """Return the value of a tensor that holds one floating-point number, or None for any other tensor."""
    fields = dict(iter_fields(tensor))
    number_format = _TENSOR_FORMATS.get(int.from_bytes(fields.get(_DATA_TYPE, b""), "little"))
    data = fields.get(_CONTENT) or fields.get(_FLOATS) or fields.get(_DOUBLES) or b""
    if number_format is None or len(data) != struct.calcsize(number_format):
        return None
    return float(struct.unpack(number_format, data)[0])

"""The wire format of protocol buffers, for TensorBoard files and ONNX graphs, whose libraries are slow to import."""

from __future__ import annotations

from collections.abc import Iterator

#: The wire types.
VARINT, DOUBLE, BYTES, FLOAT = 0, 1, 2, 5


def encode_field(number: int, kind: int, value: bytes) -> bytes:
    return encode_varint(number << 3 | kind) + value


def encode_bytes_field(number: int, value: bytes) -> bytes:
    return encode_field(number, BYTES, encode_varint(len(value)) + value)


def encode_varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def iter_fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the number and value of each field in a protocol buffer message. Raises ValueError and IndexError.

    A varint value is returned as eight little-endian bytes.
    """
    offset = 0
    while offset < len(message):
        key, offset = _read_varint(message, offset)
        wire_type = key & 7
        if wire_type == VARINT:
            value, offset = _read_varint(message, offset)
            yield key >> 3, (value & 0xFFFFFFFFFFFFFFFF).to_bytes(8, "little")
            continue
        length = {DOUBLE: 8, FLOAT: 4}.get(wire_type)
        if wire_type == BYTES:
            length, offset = _read_varint(message, offset)
        if length is None or offset + length > len(message):
            raise ValueError("invalid protocol buffer message")
        yield key >> 3, message[offset : offset + length]
        offset += length


def _read_varint(message: bytes, offset: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = message[offset]
        value |= (byte & 0x7F) << shift
        offset, shift = offset + 1, shift + 7
        if byte < 0x80:
            return value, offset

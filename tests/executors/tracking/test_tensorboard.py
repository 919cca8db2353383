"""TensorBoard event files: verified with an independent reader, and repaired after any corruption."""

from __future__ import annotations

import math
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from executors.tracking import tensorboard
from executors.tracking.tensorboard import ScalarPoint

POINTS = [
    ScalarPoint(0, 1_800_000_000.5, {"policy_loss": 2.5, "value_loss": 0.75}),
    ScalarPoint(300, 1_800_000_001.0, {"policy_loss": math.nan}),
    ScalarPoint(1 << 40, 1_800_000_002.0, {"loss": 1e300, "überraschung/loss": -0.125}),
]


def crc32c(data: bytes) -> int:
    """Compute CRC-32C bit by bit, as described in RFC 3720."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def masked(data: bytes) -> int:
    crc = crc32c(data)
    return ((crc >> 15 | crc << 17 & 0xFFFFFFFF) + 0xA282EAD8) & 0xFFFFFFFF


def records(data: bytes) -> Iterator[bytes]:
    """Yield the records of a file, validating them as strictly as TensorFlow does."""
    while data:
        length, check = struct.unpack("<QI", data[:12])
        assert check == masked(data[:8])
        record = data[12 : 12 + length]
        assert struct.unpack("<I", data[12 + length : 16 + length]) == (masked(record),)
        yield record
        data = data[16 + length :]


def written(points: list[ScalarPoint]) -> bytes:
    return tensorboard.encode_file_header(points[0].at_s) + tensorboard.encode_points(points)


def test_the_checksum_is_that_of_the_standard() -> None:
    assert crc32c(b"123456789") == 0xE3069283
    assert tensorboard.masked_crc32c(b"123456789") == masked(b"123456789") != zlib.crc32(b"123456789")


def test_a_file_has_the_records_and_messages_that_tensorboard_reads() -> None:
    first, second, *_ = records(written(POINTS))
    assert first == b"\x09" + struct.pack("<d", 1_800_000_000.5) + b"\x1a\x0dbrain.Event:2"
    value = b"\x0a\x0bpolicy_loss\x15" + struct.pack("<f", 2.5), b"\x0a\x0avalue_loss\x15" + struct.pack("<f", 0.75)
    summary = b"".join(b"\x0a" + bytes([len(one)]) + one for one in value)
    assert second == first[:9] + b"\x10\x00\x2a" + bytes([len(summary)]) + summary


def test_what_was_written_is_read_again() -> None:
    data = written(POINTS)
    found, end = tensorboard.decode_points(data)
    assert end == len(data)
    assert [(point.step, point.at_s) for point in found] == [(point.step, point.at_s) for point in POINTS]
    assert math.isnan(found[1].values["policy_loss"])
    assert found[2].values == {"loss": math.inf, "überraschung/loss": -0.125}


def test_partially_written_record_is_not_read() -> None:
    data = written(POINTS)
    start = len(written(POINTS[:2]))
    for cut in range(start, len(data)):
        found, end = tensorboard.decode_points(data[:cut])
        assert (len(found), end) == (2, start)


@given(st.lists(st.tuples(st.integers(0, 10_000), st.integers(1, 255)), max_size=4), st.integers(0, 10_000))
def test_any_corrupted_file_is_valid_after_repair(flips: list[tuple[int, int]], cut: int) -> None:
    points = [ScalarPoint(step, 1e9 + step, {"loss": step / 8}) for step in range(20)]
    data = bytearray(written(points))
    for at, bits in flips:
        data[at % len(data)] ^= bits
    whole = tensorboard.drop_corrupt_records(bytes(data[: cut % len(data)]) + written(points[:2]))
    assert b"brain.Event:2" in next(records(whole))
    found, end = tensorboard.decode_points(whole)
    assert end == len(whole)
    assert all(point.values == {"loss": point.step / 8} for point in found)
    assert [point.step for point in found[-2:]] == [0, 1]
    assert tensorboard.drop_corrupt_records(whole) == whole


def test_a_file_is_replaced_only_when_it_is_damaged(tmp_path: Path) -> None:
    path = tmp_path / "events"
    path.write_bytes(written(POINTS))
    assert not tensorboard.repair_event_file(path)
    path.write_bytes(written(POINTS)[:-1])
    assert tensorboard.repair_event_file(path)
    assert path.read_bytes() == written(POINTS[:2])

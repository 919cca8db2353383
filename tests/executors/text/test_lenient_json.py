from __future__ import annotations

import json
from typing import Any

import pytest
from msgspec import ValidationError

from executors.results.result_format import ResultFile, decode_result
from executors.text import lenient_json
from statemachine.errors import UNDECODABLE

NAN, INFINITY = float("nan"), float("inf")


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ({"metrics": {"loss": NAN, "best": -INFINITY}}, ResultFile(metrics={"loss": "nan", "best": "-inf"})),
        ({"counts": {"games": 3.0}, "metrics": {"rate": 3.0}}, ResultFile({"games": 3}, {"rate": 3.0})),
        ({"counts": {"games": "12,345", "wins": "0"}}, ResultFile({"games": 12_345, "wins": 0})),
        ({"counts": {"games": "3"}, "total": {"loss": 0.5}}, ResultFile({"games": 3})),
        ({"counts": {"games": 3}, "curve": [[{"loss": NAN}]]}, ResultFile({"games": 3})),
        ({"metrics": {"file": "a\udcff"}}, ResultFile(metrics={"file": "a?"})),
    ],
)
def test_what_python_writes_by_default_is_read(written: dict[str, Any], read: ResultFile) -> None:
    found = decode_result(json.dumps(written).encode())
    assert found == read
    assert [repr(value) for value in found.metrics.values()] == [repr(value) for value in read.metrics.values()]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_is_passed_over(encoding: str) -> None:
    assert decode_result('{"counts": {"games": 3}}'.encode(encoding)) == ResultFile({"games": 3})


@pytest.mark.parametrize("data", [b"", b"null", b"{", b"[" * 100_000, b'{"counts": {"games": 3.5}}', b"\xff{}"])
def test_invalid_result_is_still_rejected(data: bytes) -> None:
    with pytest.raises(UNDECODABLE):
        decode_result(data)


@pytest.mark.parametrize(("written", "named"), [("NaN", "games.*nan"), ('"1,25"', "games.*1,25"), ("2.5", "2.5")])
def test_a_count_that_is_no_whole_number_is_refused_with_its_text(written: str, named: str) -> None:
    with pytest.raises(ValidationError, match=f"counts.*{named}"):
        lenient_json.create_lenient_decoder(ResultFile)(f'{{"counts": {{"games": {written}}}}}'.encode())

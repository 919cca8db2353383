from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from executors.text import files as text_files

TEXT = 'name = "größe"\n\nnext = "„x“"\n'
SAVED = {
    "UTF-8": TEXT.encode(),
    "Notepad": TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
    "PowerShell": TEXT.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16, the other way round": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    "UTF-16 without a mark": TEXT.encode("utf-16-le"),
    "UTF-16 without a mark, the other way round": TEXT.encode("utf-16-be"),
    "UTF-32": TEXT.encode("utf-32"),
    "an old Mac": TEXT.replace("\n", "\r").encode(),
}


@pytest.mark.parametrize("data", SAVED.values(), ids=SAVED)
def test_a_file_has_the_same_text_whatever_saved_it(data: bytes, tmp_path: Path) -> None:
    path = tmp_path / "saved"
    path.write_bytes(data)
    assert text_files.read(path) == TEXT
    assert "".join(text_files.read_lines(path)) == TEXT
    assert not text_files.is_binary(data[:-1])


@pytest.mark.parametrize("header", [b"\1\0\0\0", b"\1\0", b"\0\1", b"GAME\0"])
def test_a_binary_file_is_not_taken_for_utf_16_or_utf_32(header: bytes) -> None:
    assert text_files.is_binary(header + bytes(range(1, 256)))


def place(line: int, column: int) -> str:
    """Return a pattern for the position that an error names."""
    return rf"line {line}\b.*column {column}\b"


@pytest.mark.parametrize(
    ("data", "position"),
    [("a = 1\r\nb = 'größe'".encode("cp1252"), place(2, 8)), ("a = 'größe'".encode("utf-16")[:-1], place(1, 11))],
)
def test_undetectable_encoding_is_rejected_with_its_position(data: bytes, position: str) -> None:
    with pytest.raises(text_files.InvalidTextError, match=position) as raised:
        text_files.decode_text(data)
    assert "UTF-8" in str(raised.value)
    assert text_files.decode_text(data, "replace").startswith("a = ")


#: invalid texts, and patterns for the values that their errors contain; tests/docs/snapshots has the whole messages
INVALID_JSON = {
    "": (),
    " \n": (),
    "{“a”: 1}": (place(1, 2), "201C"),
    '{"a”: "x"}': (place(1, 8),),
    '{"a":\u00a01}': (place(1, 6), "00A0"),
    '{"a":\u200b1}': (place(1, 6), "200B"),
    '{"a": 1\uff0c "b": 2}': (place(1, 8), "FF0C"),
    '{"a": \u20131}': (place(1, 7), "2013"),
    '{"a": é}': (place(1, 7),),
    '{"a": 0,5}': (place(1, 9),),
    '{"a": 1,\n}': (place(1, 8),),
    "[1, 2, ]": (place(1, 6),),
    '{\n "a": 1, // why\n "b": 2}': (place(2, 10),),
    '# why\n{"a": 1}': (place(1, 1),),
    "{'a': 1}": (place(1, 2),),
    '{"a": True}': (place(1, 7),),
    "{a: 1}": (place(1, 2),),
    r'{"a": "C:\data"}': (place(1, 10),),
    '{"a": 1\n "b": 2}': (place(2, 2),),
    '{"a": 1': (place(1, 8),),
    '{"a": 1}\n{"a": 2}': (place(2, 1),),
    '{"a": NaN}': ("NaN",),
    '{"a": 1, "a": 2}': ("'a'",),
    "9" * 5000: (),
    '```json\n{"a": 1}\n```': (place(1, 1),),
    "[" * 100_000: (),
}
INVALID_TOML = {
    "a = “x”": (place(1, 5), "201C"),
    'a = 1\nb = "x”\nc = 1': (place(2, 8),),
    "a\u00a0= 1": (place(1, 2), "00A0"),
    "a = 1\na = 2": (place(2, 6),),
    "a = /srv/x": (place(1, 5),),
    "a = 0,5": (place(1, 6),),
    "a = False": (place(1, 5),),
    "; why\na = 1": (place(1, 1),),
    'a: "x"': (place(1, 2), "="),
    'a = "C:\\data"': (place(1, 10),),
    "a = [1": (place(1, 7),),
}


@pytest.mark.parametrize("text", INVALID_JSON, ids=lambda text: text[:20])
def test_invalid_json_is_refused_with_its_position(text: str) -> None:
    with pytest.raises(text_files.InvalidTextError) as raised:
        text_files.parse_json(text)
    for pattern in INVALID_JSON[text]:
        raised.match(pattern)


@pytest.mark.parametrize("text", INVALID_TOML, ids=lambda text: text[:20])
def test_invalid_toml_is_refused_with_its_position(text: str) -> None:
    with pytest.raises(text_files.InvalidTextError) as raised:
        text_files.parse_toml(text)
    for pattern in INVALID_TOML[text]:
        raised.match(pattern)


def test_multiple_json_values_are_accepted_in_json_lines() -> None:
    assert text_files.parse_json_lines('{"a": 1}\n\n{"a": “}”}\n'.replace("“}”", '"“}”"')) == [{"a": 1}, {"a": "“}”"}]
    assert text_files.parse_json_lines(' [{"a": 1}] ') == [[{"a": 1}]]
    assert text_files.parse_json('{"a": 1, "a": 1}') == {"a": 1}
    with pytest.raises(text_files.InvalidTextError, match=place(2, 7)):
        text_files.parse_json_lines('{"a": 1}\n{"a":1,}')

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


@pytest.mark.parametrize(
    ("data", "said"),
    [
        ("a = 1\r\nb = 'größe'".encode("cp1252"), "line 2, column 8 is not in UTF-8; save the file as UTF-8"),
        ("a = 'größe'".encode("utf-16")[:-1], "line 1, column 11 is not in UTF-16; save the file as UTF-8"),
    ],
)
def test_an_encoding_that_cannot_be_told_is_refused_with_its_place(data: bytes, said: str) -> None:
    with pytest.raises(text_files.BadText, match=f"^{said}$"):
        text_files.decode(data)
    assert text_files.decode(data, "replace").startswith("a = ")


QUOTED = 'text stands in double quotes (")'
JSON = {
    "": "it is empty",
    " \n": "it is empty",
    "{“a”: 1}": 'line 1, column 2: left double quotation mark (U+201C) stands where " belongs',
    '{"a”: "x"}': "line 1, column 8: a colon belongs here (the typographic quote in column 4 begins and ends no text;"
    " type a plain one)",
    '{"a":\u00a01}': "line 1, column 6: no-break space (U+00A0) stands where a plain space belongs",
    '{"a":\u200b1}': "line 1, column 6: zero width space (U+200B) cannot be seen; take it out",
    '{"a": 1\uff0c "b": 2}': "line 1, column 8: fullwidth comma (U+FF0C) stands where , belongs",
    '{"a": \u20131}': "line 1, column 7: en dash (U+2013) stands where - belongs",
    '{"a": é}': f"line 1, column 7: a value belongs here; {QUOTED}",
    '{"a": 0,5}': "line 1, column 9: a number has a decimal point, no comma",
    '{"a": 1,\n}': "line 2, column 1: no comma stands before a closing bracket; take it out",
    "[1, 2, ]": "line 1, column 8: no comma stands before a closing bracket; take it out",
    '{\n "a": 1, // why\n "b": 2}': "line 2, column 10: JSON has no comments; take it out",
    '# why\n{"a": 1}': "line 1, column 1: JSON has no comments; take it out",
    "{'a': 1}": 'line 1, column 2: names and texts stand in double quotes ("), not in single ones',
    '{"a": True}': "line 1, column 7: write true in place of True",
    "{a: 1}": 'line 1, column 2: a name in double quotes (") belongs here',
    r'{"a": "C:\data"}': "line 1, column 10: a backslash in a text is written twice",
    '{"a": 1\n "b": 2}': "line 2, column 2: a comma belongs here, or a closing bracket",
    '{"a": 1': "line 1, column 8: a comma belongs here, or a closing bracket",
    '{"a": 1}\n{"a": 2}': "line 2, column 1: the value has ended before this",
    '{"a": NaN}': "NaN is no number that JSON has",
    '{"a": 1, "a": 2}': "'a' stands twice in one object, with two values; take one out",
    "9" * 5000: "one of its numbers has thousands of digits",
    '```json\n{"a": 1}\n```': "line 1, column 1: a fence of Markdown is no part of the file; take the line out",
    "[" * 100_000: "its brackets are nested too deeply",
}
TOML = {
    "a = “x”": 'line 1, column 5: left double quotation mark (U+201C) stands where " belongs',
    'a = 1\nb = "x”\nc = 1': "line 2, column 8: a text has no closing quote (the typographic quote in column 7 begins"
    " and ends no text; type a plain one)",
    "a\u00a0= 1": "line 1, column 2: no-break space (U+00A0) stands where a plain space belongs",
    "a = 1\na = 2": "line 2, column 6: this name stands twice; take one out",
    "a = /srv/x": f"line 1, column 5: a value belongs here; {QUOTED}",
    "a = 0,5": "line 1, column 6: a number has a decimal point, no comma",
    "a = False": "line 1, column 5: write false in place of False",
    "; why\na = 1": "line 1, column 1: a comment begins with #",
    'a: "x"': "line 1, column 2: = belongs between a name and its value",
    'a = "C:\\data"': "line 1, column 10: a backslash in a text is written twice",
    "a = [1": "line 1, column 7: a comma belongs here, or a closing bracket",
}


@pytest.mark.parametrize(("text", "said"), JSON.items(), ids=lambda text: text[:20])
def test_json_that_is_none_is_refused_with_place_cause_and_fix(text: str, said: str) -> None:
    with pytest.raises(text_files.BadText) as refused:
        text_files.parse_json(text)
    assert str(refused.value) == said


@pytest.mark.parametrize(("text", "said"), TOML.items(), ids=lambda text: text[:20])
def test_toml_that_is_none_is_refused_with_place_cause_and_fix(text: str, said: str) -> None:
    with pytest.raises(text_files.BadText) as refused:
        text_files.parse_toml(text)
    assert str(refused.value) == said


def test_json_may_follow_json_where_lines_are_taken() -> None:
    assert text_files.parse_json_lines('{"a": 1}\n\n{"a": “}”}\n'.replace("“}”", '"“}”"')) == [{"a": 1}, {"a": "“}”"}]
    assert text_files.parse_json_lines(' [{"a": 1}] ') == [[{"a": 1}]]
    assert text_files.parse_json('{"a": 1, "a": 1}') == {"a": 1}
    with pytest.raises(text_files.BadText, match=r"^line 2, column 8: no comma"):
        text_files.parse_json_lines('{"a": 1}\n{"a":1,}')

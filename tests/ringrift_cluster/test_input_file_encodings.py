"""Every kind of user-written input file, in every format in which editors save text."""

from __future__ import annotations

import codecs
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import msgspec
import pytest

from executors.agent.artifacts.object_store import StoreMisconfigured, read_credentials
from ringrift_cluster.cli.commands.projects.group import _load_job_template
from ringrift_cluster.cli.commands.work_files import read_work_items
from ringrift_cluster.cli.core.argument_values import read_text_argument
from ringrift_cluster.config.members import SettingsError, read_secret
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.protocol.work import NewWork
from ringrift_cluster.security.secret_text import clean_secret
from tests.support.messages import mentions

DEPLOY = Path(__file__).parents[2] / "deploy"
SECRET = "0123456789abcdef0123"
CREDENTIALS = "[default]\naws_access_key_id = me\naws_secret_access_key = hush\n"
ITEMS = '[{"work_type": "soak", "params": {"note": "größer"}},\n {"work_type": "soak", "priority": 7}]\n'

FORMS: dict[str, Callable[[str], bytes]] = {
    "a byte order mark": lambda text: text.encode("utf-8-sig"),
    "line ends of Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "line ends of old Macs": lambda text: text.replace("\n", "\r").encode(),
    "UTF-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16, the other way round": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "no last line end": lambda text: text.rstrip().encode(),
    "empty lines around": lambda text: f"\n\n{text}\n \n".encode(),
}


def _secret(path: Path) -> str:
    found = read_secret(path, "cluster_secret_file", clean_secret)
    assert found is not None
    return found.get_secret_value()


def _read_items(path: Path) -> list[NewWork]:
    return read_work_items(f"@{path}", NewWork(work_type=""))


def _token(path: Path) -> str:
    found = read_secret(path, "join_token_file")
    assert found is not None
    return found.get_secret_value()


KINDS: dict[str, tuple[str, Callable[[Path], Any]]] = {
    "settings of a node": ((DEPLOY / "node.example.toml").read_text(), lambda path: load_node_settings({}, path)),
    "a template": (
        (DEPLOY / "templates" / "train.json").read_text(),
        lambda path: _load_job_template(f"@{path}", None),  # type: ignore[arg-type]
    ),
    "the value of a setting": ('{"slots": 2}\n', lambda path: msgspec.json.decode(read_text_argument(f"@{path}"))),
    "items": (ITEMS, _read_items),
    "items, one a line": ("\n".join(ITEMS.strip("[]\n").split(",\n")), _read_items),
    "a token": (f"{SECRET}\n", _token),
    "a secret": (f"{SECRET}\n", _secret),
    "credentials": (CREDENTIALS, read_credentials),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("kind", KINDS)
def test_a_file_means_the_same_however_it_was_saved(kind: str, form: str, tmp_path: Path) -> None:
    text, taken = KINDS[kind]
    plain, saved = tmp_path / "plain", tmp_path / "saved"
    plain.write_text(text)
    saved.write_bytes(FORMS[form](text))
    assert taken(saved) == taken(plain)


def test_one_item_per_line_is_equivalent_to_a_list(tmp_path: Path) -> None:
    found = []
    for kind in ("items", "items, one a line"):
        path = tmp_path / kind
        path.write_text(KINDS[kind][0])
        found.append(_read_items(path))
    assert found[0] == found[1]
    assert [(item.priority, item.params) for item in found[0]] == [(50, {"note": "größer"}), (7, {})]


@pytest.mark.parametrize("kind", KINDS)
def test_a_file_in_a_code_page_is_refused_with_the_place_and_the_fix(
    kind: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text, taken = KINDS[kind]
    path = tmp_path / "saved"
    path.write_bytes(b"\n" + "ü".encode("cp1252") + text.encode())
    with pytest.raises((SettingsError, StoreMisconfigured, click.exceptions.Exit)) as refused:
        taken(path)
    said = f"{refused.value} {capsys.readouterr().err}"
    assert mentions(said, 2, 1, "UTF-8")
    assert str(path) in said
    assert SECRET not in said

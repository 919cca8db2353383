"""The [build] table that the wizard of `projects add` writes."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringrift_cluster.projects import manifest, wizard

STAGE_ANSWERS = (
    *("game", "python init.py {out}/model", ""),
    *("python play.py {model} {out}/games", "", ""),
    *("python train.py {each:games} {out}/model", ""),
    *("python match.py {a} {b}", ""),
)


@pytest.mark.parametrize(
    ("file", "answers", "build"),
    [("uv.lock", [""], {"packages": "uv.lock"}), ("uv.lock", ["n"], None), ("Makefile", [], None)],
)
def test_the_wizard_offers_an_existing_list_of_packages(
    tmp_path: Path, file: str, answers: list[str], build: dict[str, str] | None
) -> None:
    (tmp_path / file).touch()
    with CliRunner().isolation(input="\n".join([*STAGE_ANSWERS, *answers, ""])):
        wizard.prompt_for_stages(tmp_path)
    assert tomllib.loads((tmp_path / manifest.FILE).read_text()).get("build") == build

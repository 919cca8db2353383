"""The dashboards in deploy/grafana query metrics that nodes export, using valid PromQL."""

from __future__ import annotations

import asyncio
import itertools
import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.ringrift_cluster.deploy.test_prometheus_alerts import needs_promtool, promtool
from tests.support.sample_voter import fetch_sample_responses

BOARDS = sorted((Path(__file__).resolve().parents[3] / "deploy" / "grafana").glob("*.json"))
each_board = pytest.mark.parametrize("board", [json.loads(path.read_text()) for path in BOARDS], ids=lambda b: b["uid"])


def expressions(board: dict[str, Any]) -> list[str]:
    return [target["expr"] for panel in board["panels"] for target in panel["targets"]]


def test_dashboards_use_only_exported_metrics_and_labels(tmp_path: Path) -> None:
    text = asyncio.run(fetch_sample_responses(tmp_path, "/metrics"))[0]
    asked = " ".join(expression for path in BOARDS for expression in expressions(json.loads(path.read_text())))
    named = set(re.findall(r"ringrift_\w+", asked))
    assert len(named) >= 25
    assert named - set(re.findall(r"^# TYPE (\w+)", text, flags=re.MULTILINE)) == set()
    labels = {label for group in re.findall(r"by \((\w+)\)", asked) for label in group.split()} - {"instance"}
    assert labels - set(re.findall(r"[{,](\w+)=", text)) == set()


@needs_promtool
@each_board
def test_prometheus_takes_every_expression(board: dict[str, Any], tmp_path: Path) -> None:
    rules = [{"record": f"board:{n}", "expr": expression} for n, expression in enumerate(expressions(board))]
    file = tmp_path / "rules.yml"
    file.write_text(json.dumps({"groups": [{"name": "board", "rules": rules}]}))
    ran = promtool("check", "rules", str(file))
    assert ran.returncode == 0, ran.stdout + ran.stderr


@each_board
def test_no_panel_covers_another(board: dict[str, Any]) -> None:
    panels = board["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    for one, other in itertools.combinations([panel["gridPos"] for panel in panels], 2):
        beside = one["x"] + one["w"] <= other["x"] or other["x"] + other["w"] <= one["x"]
        assert beside or one["y"] + one["h"] <= other["y"] or other["y"] + other["h"] <= one["y"]
    assert all(panel["gridPos"]["x"] + panel["gridPos"]["w"] <= 24 for panel in panels)

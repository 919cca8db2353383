"""Every published file must be whole, unless its declared kind is that of a log."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from executors.jobs.declared_outputs import list_output_patterns
from executors.process.output_paths import OutputFiles
from executors.process.shim_client import ShimJobSpec
from statemachine.settings.templates import OutputRule, Template

NAMES = ("data.bin", "labels.csv", "train.log", "loss.jsonl", "nohup.out", "stdout.txt", "events.out.tfevents.1")


def find_outputs(job_dir: Path, paths: set[str], *rules: OutputRule, **fields: Any) -> OutputFiles:
    for path in paths:
        (job_dir / path).parent.mkdir(parents=True, exist_ok=True)
        (job_dir / path).touch()
    patterns = list_output_patterns(Template(("p",), outputs=rules, state=True))
    return OutputFiles(str(job_dir), msgspec.to_builtins(ShimJobSpec(("p",), {}, "/", outputs=patterns, **fields)))


@pytest.mark.parametrize(
    ("kind", "is_data"), [("dataset", True), ("metrics", True), ("model", True), ("log", False), ("reports", False)]
)
@pytest.mark.parametrize(("directory", "glob"), [("out", "*"), ("out/dir/sub", "dir")], ids=["file", "directory"])
def test_only_the_kind_makes_a_file_a_log(tmp_path: Path, directory: str, glob: str, kind: str, is_data: bool) -> None:
    paths = {f"{directory}/{name}" for name in NAMES}
    outputs = find_outputs(tmp_path, paths, OutputRule(glob, kind, directory=glob == "dir"))
    assert outputs.declared_paths == (paths if is_data else set())


def test_the_state_is_data_with_or_without_a_result_file(tmp_path: Path) -> None:
    paths = {f"inputs/state/{name}" for name in NAMES}
    assert find_outputs(tmp_path, paths).declared_paths == paths
    (tmp_path / "result.json").write_text("{}")
    assert find_outputs(tmp_path, paths).declared_paths == paths


@pytest.mark.parametrize(
    ("rules", "data_names"),
    [
        ([OutputRule("net/gpu.csv", "log"), OutputRule("net", "model", directory=True)], {"weights"}),
        ([OutputRule("net", "model", directory=True), OutputRule("net/gpu.csv", "log")], {"weights", "gpu.csv"}),
        ([OutputRule("net", "log", directory=True), OutputRule("net/weights", "model")], {"weights"}),
        ([OutputRule("*", "model")], set()),
    ],
)
def test_the_first_rule_for_a_file_decides(tmp_path: Path, rules: list[OutputRule], data_names: set[str]) -> None:
    outputs = find_outputs(tmp_path, {"out/net/gpu.csv", "out/net/weights"}, *rules)
    assert outputs.declared_paths == {f"out/net/{name}" for name in data_names}


def test_the_draft_of_an_output_is_data_but_does_not_replace_it(tmp_path: Path) -> None:
    outputs = find_outputs(tmp_path, {"out/model.tmp", "out/other.tmp"}, OutputRule("model", "model"))
    assert (outputs.declared_paths, outputs.missing_patterns) == ({"out/model.tmp"}, ["out/model"])


def test_a_result_file_replaces_the_rules(tmp_path: Path) -> None:
    listed = [{"path": "gpu.csv", "kind": "log"}, {"path": "./rows[1].csv", "kind": "rows"}]
    (tmp_path / "result.json").write_text(json.dumps({"outputs": listed}))
    outputs = find_outputs(tmp_path, {"out/gpu.csv", "out/rows[1].csv", "out/other"}, OutputRule("*", "games"))
    assert outputs.declared_paths == {"out/rows[1].csv"}


@pytest.mark.parametrize("listed", [5, [5], [{}], [{"path": 5, "kind": "a"}], [{"path": "\0", "kind": []}]])
def test_an_invalid_result_file_is_left_to_the_node(tmp_path: Path, listed: object) -> None:
    (tmp_path / "result.json").write_text(json.dumps({"outputs": listed}))
    assert not find_outputs(tmp_path, {"out/games"}).declared_paths


def test_a_result_command_can_list_any_file_that_is_not_declared_as_a_log(tmp_path: Path) -> None:
    outputs = find_outputs(tmp_path, {"out/a.log", "out/b.log", "scratch"}, OutputRule("a.log", "log"), result=("r",))
    assert (set(outputs.versions), outputs.declared_paths) == ({"out/b.log"}, set())

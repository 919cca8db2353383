"""Logs may be cut off, but games, models and the inputs of other items must be complete, whatever their names."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from executors.jobs.declared_outputs import list_output_patterns
from executors.process.output_paths import OutputPaths
from executors.process.shim_client import ShimJobSpec
from statemachine.settings.templates import OutputRule, Template

LOG_NAMES = ("gpu.csv", "gpu.tsv", "gpu.txt", "loss.jsonl", "nohup.out", "stdout.txt", "events.out.tfevents.1")


def build_order(*rules: OutputRule, **fields: Any) -> dict[str, Any]:
    patterns = list_output_patterns(Template(("p",), outputs=rules, state=True))
    return dict(msgspec.to_builtins(ShimJobSpec(("p",), {}, "/", outputs=patterns, **fields)))


def create_files(directory: Path, *names: str) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name in names:
        (directory / name).touch()


@pytest.mark.parametrize(
    ("rule", "fields", "is_protected"),
    [
        (OutputRule("*", "metrics"), {}, False),
        (OutputRule("*", "metrics"), {"taken_outputs": ("model", "*rows")}, False),
        (OutputRule("*", "report"), {"taken_outputs": ("*",)}, False),
        (OutputRule("*", "games"), {}, True),
        (OutputRule("*", "records"), {}, True),
        (OutputRule("*", "model"), {"is_training": True}, True),
        (OutputRule("*", "rows", "lines", "rows"), {}, True),
        (OutputRule("*", "rows", counts={"rows": "lines"}), {}, True),
        *((OutputRule("*", "rows"), {"taken_outputs": (taken,)}, True) for taken in ("", "*", "rows", "*rows")),
    ],
)
def test_a_file_with_the_name_of_a_log(
    tmp_path: Path, rule: OutputRule, fields: dict[str, Any], is_protected: bool
) -> None:
    outputs = OutputPaths(str(tmp_path), build_order(rule, **fields))
    assert {outputs.is_output(f"out/{name}") for name in LOG_NAMES} == {is_protected}
    assert outputs.is_output("out/train.log") == (rule.kind == "games")
    assert outputs.is_output("out/data.bin") == (rule.kind != "report")


@pytest.mark.parametrize(
    ("directory", "kind", "fields", "is_protected"),
    [
        ("inputs/state", "model", {"taken_outputs": ("*",)}, False),
        ("out/dir", "model", {"taken_outputs": ("*",)}, False),
        ("out/dir", "weights", {"taken_outputs": ("weights",), "is_training": True}, False),
        ("out/dir", "shuffled", {"taken_outputs": ("dir",)}, True),
        ("out/dir", "games", {"is_training": True}, True),
    ],
)
def test_a_log_inside_a_directory(
    tmp_path: Path, directory: str, kind: str, fields: dict[str, Any], is_protected: bool
) -> None:
    create_files(tmp_path / directory, "net.pt")
    outputs = OutputPaths(str(tmp_path), build_order(OutputRule("dir", kind, directory=True), **fields))
    assert {outputs.is_output(f"{directory}/sub/{name}") for name in LOG_NAMES} == {is_protected}
    assert outputs.is_output(f"{directory}/net.pt")


@pytest.mark.parametrize(
    ("directory", "names", "protected_names"),
    [
        ("inputs/state", ["weights.txt", "gpu.csv", "stdout.txt"], ["weights.txt"]),
        ("out/net", ["weights.txt", "gpu.csv", "nohup.out", "stdout.txt"], ["weights.txt"]),
        ("out/net", ["weights.csv", "model.out", "train.log"], ["weights.csv", "model.out"]),
        ("out/net", ["config.json", "model.txt", "gpu.csv", "stdout.txt"], ["config.json", "model.txt"]),
    ],
)
def test_a_text_file_is_the_model_if_the_directory_has_no_other(
    tmp_path: Path, directory: str, names: list[str], protected_names: list[str]
) -> None:
    create_files(tmp_path / directory, *names)
    outputs = OutputPaths(str(tmp_path), build_order(OutputRule("net", "model", directory=True)))
    assert [name for name in names if outputs.is_output(f"{directory}/{name}")] == protected_names


def test_a_file_that_is_declared_as_a_log_stays_one_inside_a_model(tmp_path: Path) -> None:
    order = build_order(OutputRule("net/gpu.dat", "log"), OutputRule("net", "model", directory=True))
    assert not OutputPaths(str(tmp_path), order).is_output("out/net/gpu.dat")


def test_games_inside_another_output_are_protected(tmp_path: Path) -> None:
    order = build_order(OutputRule("run", "data", directory=True), OutputRule("run/*.jsonl", "games"))
    outputs = OutputPaths(str(tmp_path), order)
    assert (outputs.is_output("out/run/games.jsonl"), outputs.is_output("out/run/gpu.csv")) == (True, False)


@pytest.mark.parametrize(("is_optional", "is_protected"), [(False, False), (True, True)])
def test_a_stage_that_reads_the_first_output(tmp_path: Path, is_optional: bool, is_protected: bool) -> None:
    rules = OutputRule("*.npz", "rows", optional=is_optional), OutputRule("*.csv", "table")
    assert OutputPaths(str(tmp_path), build_order(*rules, taken_outputs=("",))).is_output("out/a.csv") == is_protected


def test_the_outputs_of_a_result_file(tmp_path: Path) -> None:
    listed = [
        {"path": "gpu.csv", "kind": "metrics"},
        {"path": "rows.csv", "kind": "rows", "counts": {"rows": 1}},
        {"path": "games.txt", "kind": "games"},
        {"path": "model.out", "kind": "model"},
    ]
    (tmp_path / "result.json").write_text(json.dumps({"outputs": listed}))
    outputs = OutputPaths(str(tmp_path), build_order())
    assert [outputs.is_output(f"out/{output['path']}") for output in listed] == [False, True, True, True]

"""Recording a running program's losses from its files and output, across restarts, with downsampling of long runs."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from executors.tracking import curve_selector, reader, run_directories, tensorboard
from executors.tracking.reader import LossFileReader, build_loss_curves
from executors.tracking.recorder import LossRecorder
from executors.tracking.run_directories import derive_training_run_name, get_run_directory
from executors.tracking.tensorboard import ScalarPoint
from statemachine.settings.templates import Template
from tests.executors.tracking.test_tensorboard import records

CONFIG, WORK = "hex8_2p", "training-hex8_2p-g12-0"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    made = tmp_path / "jobs" / f"{WORK}.1-7"
    (made / "out").mkdir(parents=True)
    return made


def recorder(folder: Path, template: Template | None = None) -> LossRecorder:
    return LossRecorder(folder, get_run_directory(folder.parents[1] / "losses", CONFIG, WORK), template)


def kept(folder: Path) -> list[tuple[int, dict[str, float]]]:
    return [(point.step, dict(point.values)) for point in LossFileReader(folder.parents[1]).read_points(CONFIG, WORK)]


def add(path: Path, text: str) -> None:
    with path.open("a") as file:
        file.write(text)


def test_people_recognise_a_run_by_its_name() -> None:
    assert derive_training_run_name(CONFIG, WORK) == "g12"
    assert derive_training_run_name(CONFIG, "training-hex8_2p-g12-3") == "g12-3"
    assert derive_training_run_name(CONFIG, "my own/one") == "my%20own%2Fone"
    assert get_run_directory(Path("data"), "..", "..") == Path("data/%2E./%2E.")


def test_printed_losses_are_kept_while_the_program_runs(folder: Path) -> None:
    one = recorder(folder)
    one.record_new_losses(1000)
    assert kept(folder) == []
    add(folder / "stderr.log", "Epoch [1/3], Train Loss: 0.5\nEpoch [2/3], Train Lo")
    one.record_new_losses(1003)
    assert kept(folder) == [(1, {"train_loss": 0.5})]
    add(folder / "stderr.log", "ss: 0.25\nEpoch [3/3], Train Loss: 0.125")
    one.record_new_losses(1006)
    assert kept(folder)[1:] == [(2, {"train_loss": 0.25})]
    one.record_new_losses(1009, ended=True)
    assert kept(folder)[2:] == [(3, {"train_loss": 0.125})]


@pytest.mark.system
def test_tensorboard_shows_the_recorded_losses_of_a_run(folder: Path) -> None:
    event_multiplexer = pytest.importorskip("tensorboard.backend.event_processing.event_multiplexer")
    add(folder / "stdout.log", "step 1 policy_loss 2.5 value_loss 0.75\n")
    recorder(folder).record_new_losses(1_800_000_000)
    add(folder / "stdout.log", "step 300 policy_loss 0.125\n")
    recorder(folder).record_new_losses(1_800_000_060, ended=True)
    board = event_multiplexer.EventMultiplexer().AddRunsFromDirectory(str(folder.parents[1] / "losses")).Reload()
    run = f"{CONFIG}/g12"
    assert list(board.Runs()) == [run]
    scalars = {
        tag: [(event.step, event.wall_time, event.value) for event in board.Scalars(run, tag)]
        for tag in board.Runs()[run]["scalars"]
    }
    assert scalars == {
        "policy_loss": [(1, 1_800_000_000, 2.5), (300, 1_800_000_060, 0.125)],
        "value_loss": [(1, 1_800_000_000, 0.75)],
    }


def test_restarted_node_repairs_and_continues_the_loss_file(folder: Path) -> None:
    add(folder / "stdout.log", "step 1 loss 0.5\n")
    recorder(folder).record_new_losses(1000)
    (file,) = get_run_directory(folder.parents[1] / "losses", CONFIG, WORK).iterdir()
    with file.open("ab") as torn:
        torn.write(b"\x20\0\0")
    add(folder / "stdout.log", "step 2 loss 0.25\n")
    recorder(folder).record_new_losses(1010)
    assert kept(folder) == [(1, {"loss": 0.5}), (2, {"loss": 0.25})]
    assert len(list(records(file.read_bytes()))) == 3


def test_files_are_read_as_well_and_count_before_what_is_printed(folder: Path) -> None:
    add(folder / "stdout.log", "policy_loss 0.9\n")
    add(folder / "out" / "history.csv", "epoch;train_loss;accuracy\n1;0,5;0,3\n")
    add(folder / "out" / "metrics.jsonl", '{"step": 1, "value_loss": 0.25}\nnonsense loss\n[]\n')
    add(folder / "out" / "games.csv", "white,black\n1,0\n")
    one = recorder(folder)
    one.record_new_losses(1000)
    add(folder / "out" / "history.csv", "2;0,25;0,4\n")
    add(folder / "stdout.log", "epoch 2: train_loss 0.25\n")
    one.record_new_losses(1003)
    found = build_loss_curves(LossFileReader(folder.parents[1]).read_points(CONFIG, WORK), 10)
    assert {name: curve.values for name, curve in found.items()} == {
        "accuracy": [0.3, 0.4],
        "policy_loss": [0.9],
        "train_loss": [0.5, 0.25],
        "value_loss": [0.25],
    }


def test_named_groups_in_a_template_define_custom_losses(folder: Path) -> None:
    add(folder / "stdout.log", "@ 40 > 0.5 | 0.25\n")
    template = Template(argv=("x",), progress=r"@ (?P<steps>\d+) > (?P<policy_loss>\S+) \| (?P<value_loss>\S+)")
    recorder(folder, template).record_new_losses(1000)
    assert kept(folder) == [(40, {"policy_loss": 0.5, "value_loss": 0.25})]


def test_a_pattern_names_the_losses_of_leela_zero(folder: Path) -> None:
    add(folder / "stdout.log", "step 100, policy=2.5 mse=0.25 reg=0.125 total=2.875 (900 pos/s)\n")
    pattern = r"step (?P<steps>\d+), policy=(?P<policy_loss>\S+) mse=(?P<mse_loss>\S+)"
    recorder(folder, Template(argv=("x",), progress=pattern)).record_new_losses(1000)
    assert kept(folder) == [(100, {"policy_loss": 2.5, "mse_loss": 0.25})]


def test_long_training_is_downsampled_and_keeps_its_last_report(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(curve_selector, "DOWNSAMPLE_AFTER_REPORTS", 8)
    one = recorder(folder)
    for start in range(0, 1000, 100):
        lines = [json.dumps({"counts": {"steps": n}, "metrics": {"loss": n}}) for n in range(start, start + 100)]
        add(folder / "progress.jsonl", "\n".join(lines) + "\n")
        one.record_new_losses(1000 + start)
    one.record_new_losses(3000, ended=True)
    steps = [step for step, _ in kept(folder)]
    assert steps[:12] == [0, 1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14]
    assert steps[-1] == 999
    assert len(steps) < 50


def test_response_has_the_requested_number_of_evenly_spaced_points() -> None:
    points = [
        ScalarPoint(step, 1000.0 + step, {"loss": float(step)}) for step in [*range(100), *range(100, 10_000, 100)]
    ]
    (curve,) = build_loss_curves(points, 11).values()
    assert curve.steps == [0, *range(900, 9000, 1000), 9900][: len(curve.steps)]
    assert len(curve.steps) <= 11
    assert curve.seconds == curve.steps
    many = [ScalarPoint(1, 0.0, {f"loss{n}": 0.5 for n in range(99)})]
    assert len(build_loss_curves(many, 5)) == reader.MAX_CURVES


def test_a_program_that_starts_again_goes_on_from_its_checkpoint(folder: Path) -> None:
    add(folder / "stdout.log", "".join(f"step {n} loss 0.5\n" for n in range(1, 6)))
    recorder(folder).record_new_losses(1000, ended=True)
    again = folder.with_name(folder.name + ".1")
    again.mkdir()
    add(again / "stdout.log", "step 4 loss 0.25\n")
    recorder(again).record_new_losses(2000, ended=True)
    assert kept(folder) == [(1, {"loss": 0.5}), (2, {"loss": 0.5}), (3, {"loss": 0.5}), (4, {"loss": 0.25})]


@pytest.mark.parametrize(("is_first_start", "steps"), [(True, [20]), (False, [10, 20])])
def test_only_the_first_start_of_an_item_discards_the_losses_of_its_id(
    tmp_path: Path, is_first_start: bool, steps: list[int]
) -> None:
    run = get_run_directory(tmp_path / "losses", "c", "w")
    for step in (10, 20):
        (job_dir := tmp_path / f"job-{step}").mkdir()
        job_recorder = LossRecorder(job_dir, run, None, is_first_start=is_first_start)
        job_recorder.exclude_losses_of_earlier_runs()
        add(job_dir / "stdout.log", f"step {step} loss 0.5\n")
        job_recorder.record_new_losses(step, ended=True)
    assert [point.step for point in LossFileReader(tmp_path).read_points("c", "w")] == steps


def test_node_keeps_a_limited_number_of_runs(tmp_path: Path) -> None:
    for number in range(5):
        (tmp_path / "hex8_2p" / f"g{number}").mkdir(parents=True)
        os.utime(tmp_path / "hex8_2p" / f"g{number}", (1_000 + number, 1_000 + number))
    run_directories.delete_oldest_runs(tmp_path, 2)
    assert sorted(path.name for path in tmp_path.glob("*/*")) == ["g3", "g4"]


def test_the_first_loss_of_a_training_prunes_the_oldest_runs(folder: Path) -> None:
    runs = folder.parents[1] / "losses" / CONFIG
    for number in range(run_directories.MAX_RUNS):
        (runs / f"old{number}").mkdir(parents=True)
        os.utime(runs / f"old{number}", (1_000 + number, 1_000 + number))
    add(folder / "stdout.log", "loss 0.5\n")
    recorder(folder).record_new_losses(1000)
    assert {path.name for path in runs.iterdir()} == {"g12", *(f"old{n}" for n in range(1, run_directories.MAX_RUNS))}


def test_old_files_are_repaired_sequentially(folder: Path) -> None:
    add(folder / "stdout.log", "loss 0.5\nloss 0.25\n")
    recorder(folder).record_new_losses(1000)
    (file,) = get_run_directory(folder.parents[1] / "losses", CONFIG, WORK).iterdir()
    data = bytearray(whole := file.read_bytes())
    data[-1] ^= 1
    file.write_bytes(data)
    now_ms = int(file.stat().st_mtime * 1000)
    steps = run_directories.repair_idle_event_files(folder.parents[1] / "losses", lambda: now_ms)
    for _ in range(3):
        next(steps)
    assert file.read_bytes() == data
    now_ms += 2 * 3_600_000
    for _ in range(3):
        next(steps)
    assert file.read_bytes() == whole[: len(file.read_bytes())] != data


#: The state that release 0.8.0 saves after it has read the table and the output in the test below.
STATE_OF_RELEASE_0_8_0 = """{
    "file": "events.out.tfevents.1000.job", "looked_at_s": 1000.0,
    "read_to": {"out/metrics.csv": 36, "stdout.log": 40, "stderr.log": 0},
    "steps": {"out/metrics.csv": {"counter": "step", "last": 2, "before": 0, "epoch": 0, "names": ["loss"]},
              "stdout.log": {"counter": "step", "last": 2, "before": 0, "epoch": 0, "names": ["aux_loss"]}},
    "sources": {"train:loss": "out/metrics.csv", "train:aux_loss": "stdout.log"}, "guessed": [],
    "reports": {"loss": 2, "aux_loss": 2}, "headers": {"out/metrics.csv": "step,loss,acc"},
    "revision": 0, "inherited": {}
}"""


@pytest.mark.parametrize(
    ("table", "accuracy_steps"),
    [
        ("step,loss,acc\n1,0.5,0.25\n2,0.25,0.5\n3,0.125,0.75\n", [3]),
        ("step,loss,acc,lr\n1,0.5,0.25,\n2,0.25,0.5,\n3,0.125,0.75,1\n", [1, 2, 3]),
    ],
    ids=["appended", "rewritten"],
)
def test_a_recording_of_the_previous_release_is_continued(folder: Path, table: str, accuracy_steps: list[int]) -> None:
    run = get_run_directory(folder.parents[1] / "losses", CONFIG, WORK)
    run.mkdir(parents=True)
    points = [
        ScalarPoint(1, 1000.0, {"loss": 0.5, "aux_loss": 2}),
        ScalarPoint(2, 1000.0, {"loss": 0.25, "aux_loss": 1.5}),
    ]
    event_bytes = tensorboard.encode_file_header(1000.0) + tensorboard.encode_points(points)
    (run / "events.out.tfevents.1000.job").write_bytes(event_bytes)
    add(folder / "losses.json", STATE_OF_RELEASE_0_8_0)
    add(folder / "out/metrics.csv", table)
    add(folder / "stdout.log", "step 1 aux_loss 2.0\nstep 2 aux_loss 1.5\nstep 3 aux_loss 1.0\n")
    recorder(folder).record_new_losses(1003)
    curves = build_loss_curves(LossFileReader(folder.parents[1]).read_points(CONFIG, WORK), 100)
    assert (curves["loss"].steps, curves["loss"].values) == ([1, 2, 3], [0.5, 0.25, 0.125])
    assert (curves["aux_loss"].steps, curves["aux_loss"].values) == ([1, 2, 3], [2, 1.5, 1])
    assert curves["acc"].steps == accuracy_steps
    assert len(list(run.iterdir())) == 1

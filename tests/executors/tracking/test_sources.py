"""Curves from the files and output of common trainers. Training and validation losses stay separate."""

from __future__ import annotations

import json
import os
from itertools import batched
from pathlib import Path

import pytest

from executors.tracking import sources, tensorboard
from executors.tracking.curve_names import MAX_CURVES
from executors.tracking.reader import LossFileReader, build_loss_curves, encode_loss_file, find_omitted_description
from executors.tracking.recorder import LossRecorder, find_loss_curve_names
from executors.tracking.run_directories import get_run_directory
from executors.tracking.tensorboard import ScalarPoint

Curves = dict[str, list[tuple[int, float | None]]]
TWO_CURVES = {"loss": [(1, 0.5), (2, 0.25)], "val_loss": [(1, 0.75), (2, 1.5)]}


class Job:
    """A job directory with its recorder and a reader that caches, as on a node."""

    def __init__(self, data_dir: Path) -> None:
        self.folder = data_dir / "job"
        (self.folder / "out").mkdir(parents=True)
        self._recorder = LossRecorder(self.folder, get_run_directory(data_dir / "losses", "c", "w"), None)
        self._reader = LossFileReader(data_dir)

    def write(self, name: str, content: str | bytes, mode: str = "ab") -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        with (self.folder / name).open(mode) as file:
            file.write(content.encode() if isinstance(content, str) else content)

    def curves(self, *, ended: bool = False) -> Curves:
        self._recorder.record_new_losses(1000.0, ended=ended)
        curves = build_loss_curves(self._reader.read_points("c", "w"), 1000)
        return {name: list(zip(curve.steps, curve.values, strict=True)) for name, curve in curves.items()}

    def read_stored_points(self) -> list[ScalarPoint]:
        return tensorboard.decode_points(encode_loss_file(self._reader.read_points("c", "w"), 1000.0))[0]


@pytest.fixture
def job(tmp_path: Path) -> Job:
    return Job(tmp_path)


def events(tag: str, *values: float) -> bytes:
    return tensorboard.encode_points(ScalarPoint(step, 0.0, {tag: value}) for step, value in enumerate(values, 1))


@pytest.mark.parametrize(
    "files",
    [
        {"out/log.csv": "step,split,loss\n1,train,0.5\n1,val,0.75\n2,train,0.25\n2,val,1.5\n"},
        {"out/log.csv": "step, phase, loss\n1, train, 0.5\n2, train, 0.25\n1, valid, 0.75\n2, valid, 1.5\n"},
        {"out/a.csv": "step,metric,value\n1,loss,0.5\n1,val_loss,0.75\n2,loss,0.25\n2,val_loss,1.5\n"},
        {
            "out/run/metrics_train.json": '{"nsamp": 1, "loss": 0.5}\n{"nsamp": 2, "loss": 0.25}\n',
            "out/run/metrics_val.json": '{"nsamp": 9, "nsamp_train": 1, "loss": 0.75}\n'
            '{"nsamp": 9, "nsamp_train": 2, "loss": 1.5}\n',
            "stdout.log": "loss = 0.5\nloss = 0.75\n",
        },
        {
            "tree/logs/train/events.out.tfevents.1.test-host": events("loss", 0.5, 0.25),
            "tree/logs/validation/events.out.tfevents.1.test-host": events("loss", 0.75, 1.5),
        },
        {"stdout.log": "Train:\nloss 0.5\nValidation\n  loss 0.75\nTrain:\nloss 0.25\n-- Validation --\n  loss 1.5\n"},
    ],
)
def test_training_and_validation_are_separate_curves(job: Job, files: dict[str, str | bytes]) -> None:
    for name, content in files.items():
        job.write(name, content)
    names, curves = find_loss_curve_names(job.folder, None), job.curves()
    assert names == sorted(curves)
    curves.pop("val_nsamp", None)  # The size of KataGo's validation set.
    assert curves == TWO_CURVES


def test_table_that_is_rewritten_with_a_new_column_is_read_again(job: Job) -> None:
    name = "out/lightning_logs/version_0/metrics.csv"
    job.write(name, "step,loss\n1,0.5\n")
    job.write("stdout.log", "step 1 aux_loss 2.5\n")
    assert job.curves()["loss"] == [(1, 0.5)]
    job.write(name, "val_loss,step,loss\n,1,0.5\n0.75,1,\n,2,0.25\n1.5,2,\n", "wb")
    assert job.curves() == TWO_CURVES | {"aux_loss": [(1, 2.5)]}


def test_event_file_that_is_flushed_late_replaces_the_printed_curve(job: Job) -> None:
    job.write("stdout.log", "loss 0.5\nloss 0.25\n")
    assert list(job.curves()) == ["loss"]
    data = events("x" * 70_000, 1) + events("train/loss", 0.5, 0.25, 0.125)
    job.write("out/events.out.tfevents.1", data[:-3])
    assert job.curves() == {"train/loss": [(1, 0.5), (2, 0.25)]}
    job.write("out/events.out.tfevents.1", data[-3:])
    job.write("stdout.log", "loss 0.125\n")
    assert job.curves() == {"train/loss": [(1, 0.5), (2, 0.25), (3, 0.125)]}


@pytest.mark.parametrize("name", ["progress.jsonl", "out/metrics.jsonl"])
@pytest.mark.parametrize("is_file_late", [False, True])
def test_losses_in_a_file_displace_guesses_but_not_named_losses(job: Job, name: str, is_file_late: bool) -> None:
    line = "step 1 loss 0.5 (policy 0.3), kl loss 0.1, val loss 0.75, aux loss 0.2 | Test: loss 1.5\n"
    named = {"loss", "kl_loss", "val_loss", "test_loss"}
    job.write("stdout.log", line)
    if is_file_late:
        assert job.curves().keys() == named | {"policy_loss", "val_aux_loss"}
    job.write(name, '{"step": 1, "loss": 0.25}\n')
    assert job.curves() == {
        "loss": [(1, 0.25)],
        "kl_loss": [(1, 0.1)],
        "val_loss": [(1, 0.75)],
        "test_loss": [(1, 1.5)],
    }
    job.write("stdout.log", line)
    assert job.curves().keys() == named


def test_files_of_earlier_runs_and_inputs_are_ignored(job: Job) -> None:
    for name in ("tree/runs/old.csv", "checkpoint/old.csv", "order.json", "inputs/games.csv", "inputs/state/log.csv"):
        job.write(name, "step,loss\n1,0.5\n")
        os.utime(job.folder / name, (2000, 2000) if name == "inputs/games.csv" else (1000, 1000))
    assert job.curves() == {}


@pytest.mark.parametrize(
    ("name", "mode", "content", "curve"),
    [
        ("inputs/state/log.csv", "ab", "2,0.25\n", [(2, 0.25)]),
        ("tree/logs/log.csv", "ab", "2,0.25\n", [(2, 0.25)]),
        ("inputs/state/log.csv", "wb", "step,loss\n1,1.5\n2,0.25\n", [(1, 1.5), (2, 0.25)]),
        ("checkpoint/log.csv", "ab", "2,0.25\n", [(1, 0.5), (2, 0.25)]),
    ],
)
def test_a_curve_has_only_the_rows_of_its_own_run(job: Job, name: str, mode: str, content: str, curve: object) -> None:
    job.write(name, "step,loss\n1,0.5\n")
    LossRecorder(
        job.folder, job.folder / "run", None
    ).exclude_losses_of_earlier_runs()  # As before a restart of the node.
    job.write(name, content, mode)
    assert job.curves() == {"loss": curve}


@pytest.mark.parametrize(
    "lines",
    [
        [f"Train Epoch: {epoch} [{n}/300 (5%)] Loss: 2.9" for epoch in (1, 2) for n in (0, 100, 200)],
        [f"Epoch {epoch} [300/300] loss 2.9" for epoch in range(6)],
        [f"epoch {epoch} loss 2.9" for epoch in (1, 1, 1, 2, 2, 2)],
        [f"{{'loss': '2.9', 'epoch': '{epoch}'}}" for epoch in (0.5, 1, 1.5, 2, 2.5, 3)],
    ],
)
def test_steps_increase_within_and_across_epochs(job: Job, lines: list[str]) -> None:
    job.write("stdout.log", "\n".join(lines))
    (curve,) = job.curves(ended=True).values()
    steps = [step for step, _ in curve]
    assert steps == sorted(set(steps))
    assert len(steps) == 6


@pytest.mark.parametrize("points_per_poll", [1, 4, 6])
def test_event_steps_that_restart_in_each_epoch_keep_their_order(job: Job, points_per_poll: int) -> None:
    points = [ScalarPoint(number % 3, 0.0, {"loss": 30.0 - number}) for number in range(6)]
    for batch in batched(points, points_per_poll, strict=False):
        job.write("out/events.out.tfevents.1", tensorboard.encode_points(batch))
        curves = job.curves()
    assert curves == {"loss": [(number, 30 - number) for number in range(6)]}


def test_other_curves_and_files_do_not_restart_the_steps_of_a_curve(job: Job) -> None:
    job.write("out/events.out.tfevents.1", events("loss", 0.5, 0.25) + events("val_loss", 0.75, 1.5))
    assert job.curves() == TWO_CURVES
    job.write("out/events.out.tfevents.2", tensorboard.encode_points([ScalarPoint(1, 0.0, {"loss": 0.125})]))
    assert job.curves()["loss"][-1] == (1, 0.125)


@pytest.mark.parametrize("is_read_at_once", [True, False])
@pytest.mark.parametrize(
    ("output", "steps"),
    [
        (
            "[12:00] nn step 5100, lr: 0.02.|\tloss_value: 1|\tloss: 2|nn step 5200|\tloss_value: 1|\tloss: 2",
            [5100, 5200],
        ),
        ("epoch 35|win rate = 0.4|loss: 2|epoch 36|loss: 1", [35, 36]),
        ("Epoch 1/2|loss: 4|loss: 3|loss: 2|Epoch 2/2|loss: 1", [1, 2, 3, 4]),
        ("step 100|loss: 4|loss: 3|loss: 2|step 200|loss: 1", [100, 101, 102, 200]),
        ("Namespace(epoch=200, batch=64)|steps: 1000|loss: 2|loss: 1", [1, 2]),
        ("iteration 1|loss: 4|step 10 loss: 3|step 20 loss: 1", [1, 10, 20]),
        ("step 10 loss: 3|deleted the checkpoint of step 5|val loss: 2|step 20 loss: 1", [10, 20]),
    ],
)
def test_losses_take_the_counter_of_their_heading(
    job: Job, output: str, steps: list[int], is_read_at_once: bool
) -> None:
    for line in output.split("|"):
        job.write("stdout.log", f"{line}\n")
        if not is_read_at_once:
            job.curves()
    assert [step for step, _ in job.curves(ended=True)["loss"]] == steps


def test_printed_table_is_one_report(job: Job) -> None:
    rows = {"time/": "", "   iterations": 7, "train/": "", "   loss": 0.5, "   value_loss": 1.5}
    job.write("stdout.log", "".join(f"| {name:<20} | {value:<8} |\n" for name, value in rows.items()) + "-----\n")
    assert job.curves() == {"loss": [(7, 0.5)], "value_loss": [(7, 1.5)]}


def test_rare_validation_events_survive_sampling(job: Job) -> None:
    job.write("out/events.out.tfevents.1", events("val_loss", 0.75) + events("loss", *[0.5] * 1200))
    curves = job.curves()
    assert (curves["val_loss"], curves["loss"][-1]) == ([(1, 0.75)], (1200, 0.5))


def test_rare_validation_rows_survive_sampling(job: Job) -> None:
    rows = (f"{step},0.5,\n" + (f"{step},,0.75\n" if step % 1000 == 1 else "") for step in range(3000))
    job.write("out/metrics.csv", "step,loss,val_loss\n" + "".join(rows))
    assert job.curves()["val_loss"] == [(1, 0.75), (1001, 0.75), (2001, 0.75)]


@pytest.mark.system
def test_every_scalar_of_pytorchs_writer_has_its_own_curve(job: Job) -> None:
    from torch.utils.tensorboard import SummaryWriter

    with SummaryWriter(job.folder / "runs") as writer:
        for step in (1, 2):
            writer.add_scalars("loss", {"policy": 2 * step, "value": 3 * step}, step)
            writer.add_scalars("Top/Accuracy", {"train": 4 * step, "val": 5 * step, "by/seat": 6 * step}, step)
            writer.add_scalar("learning_rate", 1.2345e-7 * step, step)
            writer.add_scalar("entropy", 7 * step, step, new_style=True, double_precision=True)
            writer.add_histogram_raw("weights", 0, 1, 2, 1, 1, [0, 1], [1, 1], step)
            writer.add_text("notes", "text", step)
    slopes = {"loss/policy": 2, "loss/value": 3, "top/accuracy/train": 4, "top/accuracy/val": 5}
    slopes |= {"top/accuracy/by/seat": 6, "entropy": 7}
    expected = {name: [(1, slope), (2, 2 * slope)] for name, slope in slopes.items()}
    assert job.curves(ended=True) == expected | {"learning_rate": [(1, 1.2345e-7), (2, 2.469e-7)]}
    assert find_omitted_description(job.read_stored_points()) == ""


@pytest.mark.parametrize(
    ("files", "names"),
    [
        (
            {"runs/actor/tfevents": events("loss", 1), "runs/critic/tfevents": events("loss", 2)},
            {"loss", "critic/loss"},
        ),
        ({"out/actor.csv": "step,loss\n1,1\n", "out/critic.csv": "step,loss\n1,2\n"}, {"loss", "critic/loss"}),
        ({"out/metrics.csv": "step,loss\n1,1\n", "runs/tfevents": events("loss", 1)}, {"loss"}),
        ({"runs/loss_sweep/tfevents": events("loss", 1)}, {"loss"}),
        (
            {"out/log.csv": ",step,lr\n0,1,1e-7\n", "stdout.log": "loss 1.5 (policy 0.5)\n"},
            {"lr", "loss", "policy_loss"},
        ),
    ],
)
def test_sources_do_not_hide_each_other(job: Job, files: dict[str, str | bytes], names: set[str]) -> None:
    for name, content in files.items():
        job.write(name, content)
    assert job.curves().keys() == names


def test_long_names_stay_distinct(job: Job) -> None:
    job.write("out/tfevents", b"".join(events(f"{'x' * 90}{middle}{'y' * 90}", 1) for middle in "ab"))
    assert len(job.curves()) == 2


@pytest.mark.parametrize("name", ["out/tfevents", "out/metrics.jsonl"])
def test_many_scalars_displace_no_loss_and_are_reported(job: Job, name: str) -> None:
    def report(step: int, names: list[str]) -> None:
        row = json.dumps({"step": step, **dict.fromkeys(names, 0.5)}) + "\n"
        points = (ScalarPoint(step, 0.0, {tag: 0.5}) for tag in names)
        job.write(name, tensorboard.encode_points(points) if sources.is_event_file(name) else row)

    layers, late_names = [f"g/{layer}" for layer in range(300)], ["validation_accuracy", "validation_policy_loss"]
    report(1, [*layers, "loss"])
    job.curves()
    report(2, [*layers, *late_names, "loss"])
    curves = job.curves(ended=True)
    assert curves["loss"] == [(1, 0.5), (2, 0.5)]
    assert curves.keys() >= set(late_names)
    (recording,) = (job.folder.parent / "losses").glob("*/*/*")
    recorded_points, _ = tensorboard.decode_points(recording.read_bytes())
    assert len({tag for point in recorded_points for tag in point.values}) == MAX_CURVES
    assert str(303 - MAX_CURVES) in find_omitted_description(job.read_stored_points())


def test_files_beyond_the_limit_are_reported(job: Job, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sources, "MAX_FILES", 2)
    for name, tag in [("runs", "lr"), ("runs/grad_1", "grad"), ("runs/loss_policy", "loss")]:
        job.write(f"{name}/tfevents", events(tag, 1))
    assert job.curves().keys() == {"lr", "loss/policy"}
    assert "grad_1" in find_omitted_description(job.read_stored_points())


def test_a_backlog_is_read_to_its_end_after_the_program_exits(job: Job, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.tracking.source_reader.MAX_EVENTS_PER_POLL", 2)
    monkeypatch.setattr("executors.tracking.source_reader.READ_BYTES", 21)
    job.write("out/tfevents", events("loss", *range(1, 10)))
    job.write("out/log.csv", "step,lr\n" + "".join(f"{step},{step}\n" for step in range(1, 10)))
    assert job.curves(ended=True) == {name: [(step, step) for step in range(1, 10)] for name in ("loss", "lr")}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("METRICS.CSV", "step,loss\n500,1.625\n12000,1234.5\n"),
        ("metrics.Tsv", "step\tloss\n500\t1.625\n12,000\t1234.5\n"),
        ("METRICS.JSONL", '{"step": 500, "loss": 1.625}\n{"step": 12000, "loss": 1234.5}\n'),
        ("METRICS.JSON", '{"step": 500, "loss": 1.625}\n{"step": 12000, "loss": 1234.5}\n'),
        ("metrics.csv", "step;loss\n500;1,625\n12.000;1.234,5\n"),
        ("metrics.csv", "step;loss\n500.000;1.625\n12000.000;1234.500\n"),
    ],
)
def test_extension_case_and_number_format_do_not_change_a_curve(job: Job, name: str, text: str) -> None:
    job.write(f"out/{name}", text)
    assert job.curves() == {"loss": [(500, 1.625), (12000, 1234.5)]}

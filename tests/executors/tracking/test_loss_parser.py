"""Extracting losses and step numbers from program output and from rows of files."""

from __future__ import annotations

import json
import random
import time

import pytest

from executors.tracking import loss_parser
from executors.tracking.loss_parser import LossReport
from executors.tracking.steps import StepCounter


@pytest.mark.parametrize(
    ("line", "found", "counters"),
    [
        (
            "2026-01-01 10:00 - INFO - Epoch [3/20], Train Loss: 0.7134, Val Loss: 0.8012, Policy Acc: 44.1%",
            {"train_loss": 0.7134, "val_loss": 0.8012},
            {"epoch": 3},
        ),
        ("TRAINING_SUMMARY: loss=0.7131 samples=9 epochs=3", {"loss": 0.7131}, {"sample": 9, "epoch": 3}),
        ("{'loss': 0.5, 'learning_rate': 1e-5, 'epoch': 0.32}", {"loss": 0.5}, {}),
        (
            "step 12,345: loss 0,53 (policy 0,31, value 0,22)",
            {"loss": 0.53, "policy_loss": 0.31, "value_loss": 0.22},
            {"step": 12345},
        ),
        ("100/100 [====] - 3s 20ms/step - loss: 5.1e-01 - val_loss: .6", {"loss": 0.51, "val_loss": 0.6}, {}),
        ("Training Net |#   | Loss_pi=1.23e+00, Loss_v=0.5", {"loss_pi": 1.23, "loss_v": 0.5}, {}),
        ("loss tensor(0.7123, device='cuda:0')", {"loss": 0.7123}, {}),
        (
            "iter 100 losses: policy=0.31 value=0.22 total=0.53",
            {"policy_loss": 0.31, "value_loss": 0.22, "total_loss": 0.53},
            {"iteration": 100},
        ),
        (
            "step 1 pi loss 2.1 v loss 0.5 l2 loss 0.01 lr 0.01",
            {"pi_loss": 2.1, "v_loss": 0.5, "l2_loss": 0.01},
            {"step": 1},
        ),
        ("Value Loss=0.5 Moves Left Loss=0.2 kl-loss 3", {"value_loss": 0.5, "moves_left_loss": 0.2, "kl_loss": 3}, {}),
        ("10:00 INFO loss 0.5, best loss 0.4", {"loss": 0.5, "best_loss": 0.4}, {}),
        ("device=cuda loss=0.5 took 3 ms aux loss 1", {"loss": 0.5, "aux_loss": 1}, {}),
        ("loss = p:0.008 v:0.018 lr:0.01", {"p_loss": 0.008, "v_loss": 0.018}, {}),
        ("loss = p:0.1 q:0.2 total:0.3 acc:0.9", {"p_loss": 0.1, "q_loss": 0.2, "total_loss": 0.3}, {}),
        ("loss 0.5 (pi=0.3, v=0.2)", {"loss": 0.5, "pi_loss": 0.3, "v_loss": 0.2}, {}),
        ("loss 0.5 (v1.5)", {"loss": 0.5}, {}),
        ("loss=1,234", {"loss": 1.234}, {}),
        ("epoch 3, loss: 2.345, acc: 0.5", {"loss": 2.345}, {"epoch": 3}),
        ("The loss is 12.345.", {"loss": 12.345}, {}),
        ("{'loss': '0.8809', 'grad_norm': '1.699', 'epoch': '0.4'}", {"loss": 0.8809}, {}),
        ("{'eval_loss': '2.345', 'epoch': '2'}", {"eval_loss": 2.345}, {"epoch": 2}),
        (
            "Epoch 1 | Train: loss 0.50 acc 0.5 | Val: loss 0.90 acc 0.4",
            {"loss": 0.5, "val_loss": 0.9},
            {"epoch": 1},
        ),
        (
            "train loss 0.5 (policy 0.3) val loss 0.9 (policy 0.6)",
            {"train_loss": 0.5, "policy_loss": 0.3, "val_loss": 0.9, "val_policy_loss": 0.6},
            {},
        ),
        ("{'train': {'loss': 0.5}, 'val': {'loss': 0.9}}", {"loss": 0.5, "val_loss": 0.9}, {}),
        ("loss: train 0.5, val 0.9", {"train_loss": 0.5, "val_loss": 0.9}, {}),
        ("loss (train): 0.5, loss (val): 0.9", {"loss_train": 0.5, "loss_val": 0.9}, {}),
        ("loss 0.5 | loss 0.9", {"loss": 0.5, "loss_2": 0.9}, {}),
        ("Test set: Average loss: 0.04, Accuracy: 98/100", {"test_average_loss": 0.04}, {}),
        ("/data/test/run.py test=0 loss 0.5 win 0.5", {"loss": 0.5}, {}),
        ("epoch 2 loss 0.50 samples/s 5120 time/step 12 ms", {"loss": 0.5}, {"epoch": 2}),
        ("Train Epoch: 1 [100/2000 (5%)] Loss: 2.9", {"loss": 2.9}, {"epoch": 1, "batch": 100}),
        ("validation policy loss 1.5, policy entropy 2.522", {"validation_policy_loss": 1.5}, {}),
        ("loss 0.5, mean value 0.12, total 3.5 s", {"loss": 0.5}, {}),
        ("loss 0.5 (entropy 2.5)", {"loss": 0.5}, {}),
        ("loss 0.5 (policy 0.3) value 0.1", {"loss": 0.5, "policy_loss": 0.3}, {}),
        ("losses: value 0.0, entropy 0.1; accuracy: policy 0.4", {"value_loss": 0.0, "entropy_loss": 0.1}, {}),
        ("{'losses': {'policy': 0.3, 'value': 0.2}}", {"policy_loss": 0.3, "value_loss": 0.2}, {}),
        ("policy loss 1.5, constant policy loss 1.9", {"policy_loss": 1.5, "constant_policy_loss": 1.9}, {}),
    ],
)
def test_losses_are_found_as_programs_print_them(line: str, found: dict[str, float], counters: dict[str, int]) -> None:
    report = loss_parser.parse_losses_from_line(line)
    assert report is not None
    assert (report.values, report.counters) == (found, counters)
    assert any(word in line.lower() for word in loss_parser.LOSS_WORDS)


@pytest.mark.parametrize(
    ("line", "parts"),
    [
        ("step 10 loss 0.5 policy 0.3 value 0.2", {"policy_loss": 0.3, "value_loss": 0.2}),
        ("Epoch 3 | loss=1.2 | value=0.3 | policy=0.9 | entropy=2.5", {"policy_loss": 0.9, "value_loss": 0.3}),
        ("Epoch 1: Train Loss: 0.7, Policy: 0.5, Value: 0.2", {"policy_loss": 0.5, "value_loss": 0.2}),
        ("Val Loss: 0.7 - policy: 0.5 - value: 0.2", {"val_policy_loss": 0.5, "val_value_loss": 0.2}),
        ("{'loss': 0.5, 'actor': -0.3, 'critic': 0.8}", {"actor_loss": -0.3, "critic_loss": 0.8}),
        (
            "step 100, policy=4.5 mse=0.2 reg=0.1 total=5.4 (900 pos/s)",
            {"policy_loss": 4.5, "mse_loss": 0.2, "total_loss": 5.4},
        ),
        ("loss 0.5 value 0.2", {}),
        ("loss 0.5 accuracy: policy 0.3 value 0.2", {}),
        ("loss 0.5 policy 31.5% value 60.5%", {}),
        ("loss 0.5 policy 1.5 ms value 0.5 ms", {}),
        ("loss 0.5 policy 3 value 2", {}),
        ("policy_loss 0.5 policy 0.9", {}),
    ],
)
def test_parts_without_the_word_loss_are_guesses(line: str, parts: dict[str, float]) -> None:
    report = loss_parser.parse_losses_from_line(line)
    assert report is not None
    assert {name: report.values[name] for name in report.guessed_names} == parts
    assert len(report.values) == len(parts) + line.lower().count("loss")
    assert any(word in line.lower() for word in loss_parser.LOSS_WORDS)


def test_other_metrics_beside_losses_never_become_losses() -> None:
    generator = random.Random(2)
    other_names = ["policy entropy", "entropy", "value", "mean value", "total", "mse", "reg", "critic", "loss_time"]
    for _ in range(500):
        loss_names = generator.sample(["loss", "policy_loss", "value loss", "aux loss"], generator.randrange(3))
        names = [*loss_names, *generator.sample(other_names, 3)]
        generator.shuffle(names)
        values = {name: generator.randrange(1, 999) + 0.25 for name in names}
        separator = generator.choice([" ", "=", ": "])
        line = generator.choice([", ", " | ", " "]).join(f"{name}{separator}{values[name]}" for name in names)
        report = loss_parser.parse_losses_from_line(line)
        expected = {name.replace(" ", "_"): values[name] for name in loss_names}
        assert (report.values if report else {}) == expected, line


@pytest.mark.parametrize(
    "line",
    [
        "value_loss_weight=1.0 loss_scale 4 loss_fn=2",
        "wins 3 losses 2 total 5",
        "saved ckpt-loss-0.53.pt",
        "no loss yet",
        "loss 5%",
        "lossless 5",
        "virtual loss 3",
        "loss 5.25%",
        "arena: win: 7, loss: 3, draw: 0",
        "win 0.55 draw 0.05 loss 0.40",
        "virtual_loss=3 win/loss 1.5 loss_rate 0.4",
        "{'train_runtime': '1.5', 'train_loss': '0.7', 'epoch': '2'}",
        "policy 0.3 value 0.2",
        "step 100, policy=2.1 accuracy=0.4",
        "loss_weight 0.5 policy 1.5 value 0.5",
        "loss_weight 0.5 (policy 1.5, value 0.5)",
        "loss weights: policy 1.5, value 0.5",
        "losses: total 5",
        "",
    ],
)
def test_other_lines_have_none(line: str) -> None:
    assert loss_parser.parse_losses_from_line(line) is None


@pytest.mark.parametrize(
    ("row", "found"),
    [
        (
            '{"counts": {"steps": 5}, "total": {"steps": 9}, "metrics": {"loss": "0.5", "constant_loss": "2"}}',
            {"loss": 0.5, "constant_loss": 2.0},
        ),
        (
            '{"step": 5, "loss": 0.5, "lossless": 1, "loss_weights": {"policy": 1.5, "value_loss": 2}}',
            {"loss": 0.5, "lossless": 1, "loss_weights/policy": 1.5, "loss_weights/value_loss": 2},
        ),
        (
            '{"step": 5, "policy": {"loss": 2, "acc": 0.5}, "value": {"loss": 1}}',
            {"policy/loss": 2, "policy/acc": 0.5, "value/loss": 1},
        ),
        ('{"acc_step": 1, "step": 5, "lr": 1e-7, "device": "cpu"}', {"acc_step": 1, "lr": 1e-7}),
        ('{"step": 5, "win": 7, "loss": 3}', {"win": 7, "losses": 3}),
        ('{"step": 5, "train": {"loss": 0.5}, "val": {"loss": 0.9}}', {"loss": 0.5, "val_loss": 0.9}),
        (
            '{"time_per_step": 12, "loss_step": 2, "step": 5, "Phase": "Validation"}',
            {"val_loss_step": 2.0, "val_time_per_step": 12},
        ),
        ('{"tag": "loss/policy", "value": 0.3, "step": 5}', {"loss/policy": 0.3}),
        ('{"losses": {"policy": 0.3, "total": 1}, "step": "5"}', {"policy_loss": 0.3, "total_loss": 1.0}),
        (
            '{"step": 5, "Val Loss": 1e400, "loss": null, "other_loss": "n/a", "best loss": true}',
            {"val_loss": float("inf")},
        ),
    ],
)
def test_rows_of_files_are_understood(row: str, found: dict[str, float]) -> None:
    assert loss_parser.parse_scalars_from_row(json.loads(row)) == LossReport(found, {"step": 5})


def test_every_number_is_read_before_any_punctuation() -> None:
    generator = random.Random(1)
    for _ in range(500):
        text = (
            f"{generator.uniform(0, 10 ** generator.randrange(5)):.{generator.randrange(1, 6)}{generator.choice('fe')}}"
        )
        line = f"loss: {text}{generator.choice([', acc 1', '. Done', ';', ')', ' |', ''])}"
        assert loss_parser.parse_losses_from_line(line) == LossReport({"loss": float(text)}, {}), line


def test_steps_only_grow() -> None:
    within_epochs = StepCounter()
    told = [{"step": n, "epoch": epoch} for epoch in (1, 2) for n in (100, 200, 300)]
    assert [within_epochs.assign_next_step(one) for one in told] == [100, 200, 300, 400, 500, 600]
    assert within_epochs.assign_next_step({"epoch": 2}) == 600
    uncounted = StepCounter()
    assert [uncounted.assign_next_step({}) for _ in range(3)] == [1, 2, 3]


@pytest.mark.parametrize(
    "line",
    ["loss" * 300, "a/" * 400 + "loss", "total loss " * 100, "policy value " * 80 + "loss", "loss 1 (value 1.5 " * 60],
)
def test_a_long_line_takes_no_time(line: str) -> None:
    began = time.process_time()
    loss_parser.parse_losses_from_line(line * 100)
    assert time.process_time() - began < 0.5


@pytest.mark.parametrize("value", ["nan", "NaN", "inf", "-inf"])
def test_a_diverged_loss_stays_in_its_curve(value: str) -> None:
    report = loss_parser.parse_losses_from_line(f"step 2 loss {value} val_loss {value}")
    assert report is not None
    assert set(report.values) == {"loss", "val_loss"}

"""The progress lines of the built-in trainer."""

from __future__ import annotations

import pytest

from executors.workloads._training_log import TrainingLog


@pytest.mark.parametrize(
    ("first_step", "step_s", "logged_steps"),
    [(0, 0.0, range(10, 101, 10)), (75, 0.1, [80, 90, 100]), (90, 10.0, [93, 96, 99, 100])],
)
def test_a_line_follows_each_tenth_of_the_steps_and_each_long_silence(first_step, step_s, logged_steps, capsys):
    now_s = 0.0
    log = TrainingLog(first_step, 100, lambda: now_s)
    for step in range(first_step + 1, 101):
        now_s += step_s
        log.log_progress(step, {"loss": "1.25"})
    lines = capsys.readouterr().out.splitlines()
    assert [int(line.split()[1]) for line in lines] == list(logged_steps)
    assert all("1.25" in line for line in lines)

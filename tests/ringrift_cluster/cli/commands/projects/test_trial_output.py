"""Tests of the progress that the trial runs of a project print."""

from __future__ import annotations

import pytest

from ringrift_cluster.cli.commands.projects import trial_output
from ringrift_cluster.cli.commands.projects.trial_output import TrialProgressPrinter


def test_running_trials_leave_no_lines_unless_they_are_slow(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    temporary_lines: list[tuple[str, ...]] = []
    printer = TrialProgressPrinter(lambda *lines: temporary_lines.append(lines))
    printer.on_trial_started("training", "/logs/training")
    printer.on_extra_trial_started("selfplay", "32 games")
    assert [line.split()[0] for line in temporary_lines[-1]] == ["training", "selfplay"]
    printer.on_extra_trial_finished("selfplay")
    assert (len(temporary_lines[-1]), capsys.readouterr().err) == (1, "")

    monkeypatch.setattr(trial_output, "REMINDER_INTERVAL_S", 0)
    printer.report_running_trials()
    assert "/logs/training" in capsys.readouterr().err

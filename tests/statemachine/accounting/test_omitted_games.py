"""The games that training omits after repeated failures, and the guards against omitting healthy games."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.accounting.omitted_games import list_omissions
from statemachine.accounting.program_limits import get_program_limits
from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.work import RetryWork
from statemachine.work.window import select_training_window
from tests.statemachine.jobs.test_size_results import SizedCluster
from tests.support.state_machine import CONFIG, change_setting, define_template, model_file
from tests.support.training_lines import BRANCH

BOTH = ["old", "new"]


class FailingCluster(SizedCluster):
    def __init__(self, failures: int = 0, *, has_trained: bool = True) -> None:
        super().__init__()
        self.files = {"old": self.add_games(10)}
        if has_trained:
            self.succeed(100)
        self.files["new"] = self.add_games(10)
        for _ in range(failures):
            self.fail(100)

    def list_window(self, key: str = CONFIG) -> list[str]:
        digests = {file.digest for file in select_training_window(self.state, key, 10**6)}
        return [name for name, digest in self.files.items() if digest in digests]


@pytest.mark.parametrize("error_class", ["user", "oom"])
def test_attempts_omit_the_new_games_and_then_all_but_the_fresh_games(error_class: str) -> None:
    cluster = FailingCluster()
    windows = []
    for _ in range(12):
        cluster.fail(50, error_class=error_class)  # A fresh generation takes two attempts.
        windows.append(cluster.list_window())
    assert windows == [BOTH, BOTH, ["old"], ["old"], [], *[BOTH] * 6, ["old"]]


@pytest.mark.parametrize(("failures", "window"), [(2, BOTH), (3, ["old"]), (4, []), (5, BOTH)])
def test_an_omission_that_has_helped_lasts_until_the_program_changes(failures: int, window: list[str]) -> None:
    cluster = FailingCluster(failures)
    cluster.succeed(100)
    cluster.start_branch()
    assert cluster.list_window() == cluster.list_window(BRANCH) == window
    cluster.apply_steps(define_template(env={"FIXED": "1"}))
    assert cluster.list_window() == BOTH


@pytest.mark.parametrize(("failures", "window"), [(3, BOTH), (4, [])])
def test_the_first_games_are_omitted_only_when_fresh_games_exist(failures: int, window: list[str]) -> None:
    assert FailingCluster(failures, has_trained=False).list_window() == window


def test_a_config_without_self_play_omits_nothing() -> None:
    cluster = FailingCluster(2)
    config = cluster.state.stored_configs[CONFIG]
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, selfplay=replace(config.selfplay, stock=0))))
    cluster.fail(100)
    assert cluster.list_window() == BOTH


def test_a_successful_retry_of_the_failed_item_clears_its_games() -> None:
    cluster = FailingCluster(3)
    name = get_program_limits(cluster.state, CONFIG).failed_work
    cluster.apply_steps(RetryWork(name))
    cluster.finish(name, model_file(name))
    assert cluster.list_window() == BOTH


def test_the_removal_of_a_file_clears_the_other_games() -> None:
    cluster = FailingCluster(4)
    cluster.apply_steps(RemoveArtifacts("bad", (cluster.files["new"],)))
    assert cluster.list_window() == ["old"]


def test_smaller_windows_are_tried_first_and_their_limit_remains() -> None:
    cluster = SizedCluster()
    cluster.succeed(1_000)
    results = []
    for _ in range(6):
        cluster.fail(cluster.get_limit() or 1_000, error_class="oom")
        results.append((cluster.get_limit(), len(list_omissions(cluster.state, CONFIG))))
    assert results == [(500, 0), (250, 0), (200, 0), (200, 1), (200, 1), (200, 0)]

"""The games that training omits after repeated failures, and the guards against omitting healthy games."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.accounting.omitted_games import list_omissions
from statemachine.accounting.program_limits import get_program_limits
from statemachine.commands.artifacts import QueueGames, RemoveArtifacts
from statemachine.commands.work import RetryWork
from statemachine.work import chains
from statemachine.work.window import select_training_window
from tests.statemachine.jobs.test_size_results import SizedCluster
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    change_setting,
    define_template,
    digest_of,
    fail_job,
    model_file,
)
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


@pytest.mark.parametrize(("failures", "window"), [(2, BOTH), (3, ["old"]), (4, ["old"]), (5, BOTH)])
def test_an_outage_costs_at_most_the_new_games_whenever_it_ends(failures: int, window: list[str]) -> None:
    cluster = FailingCluster(failures)
    cluster.succeed(100)
    assert cluster.list_window() == window
    cluster.succeed(100)
    cluster.start_branch()
    cluster.apply_steps(define_template(env={"CHANGED": "1"}))
    assert cluster.list_window() == cluster.list_window(BRANCH) == window


def test_the_older_games_are_given_up_if_the_failure_returns_with_them() -> None:
    cluster = FailingCluster(4)
    cluster.succeed(100)
    cluster.fail(100)
    for _ in range(2):
        cluster.succeed(100)
        assert cluster.list_window() == []


@pytest.mark.parametrize(("has_helped", "window"), [(True, BOTH), (False, ["old"])])
@pytest.mark.parametrize("remedy", ["new code", "a removed file"])
def test_an_operator_s_remedy_gets_one_attempt_with_all_games(remedy: str, has_helped: bool, window) -> None:
    cluster = FailingCluster(3)
    removal = RemoveArtifacts("bad", (cluster.add_games(10),))
    cluster.apply_steps(define_template(env={"FIXED": "1"}) if remedy == "new code" else removal)
    assert cluster.list_window() == BOTH
    if not has_helped:
        cluster.fail(100)
    cluster.succeed(100)
    assert cluster.list_window() == window


def test_a_failed_retry_of_an_earlier_item_says_nothing_about_the_older_games() -> None:
    cluster = FailingCluster(3)
    cluster.add_games(100)
    name = get_program_limits(cluster.state, CONFIG).failed_work
    cluster.apply_steps(RetryWork(name))
    for node in "ab":
        cluster.advance_time(100)
        cluster.apply_steps(assign_work(name, node), fail_job(name))
    assert cluster.state.work[name].status == "failed"
    assert cluster.list_window() == ["old"]


def test_a_failing_export_never_costs_the_older_games() -> None:
    cluster = FailingCluster()
    for number in range(6):
        name = f"export-{number}"
        training = cluster.succeed(100, **{chains.NEXT_ITEM: name})
        cluster.fail_item(add_work(name, "convert", params={chains.TRAINING_ITEM: training}), "ab", "user")
        assert cluster.list_window() == (["old"] if number == 2 else BOTH)


def test_a_queued_import_is_not_omitted() -> None:
    cluster = FailingCluster(2)
    cluster.apply_steps(QueueGames(digest_of("imported"), 9, CONFIG, "a", 10))
    cluster.files["imported"] = digest_of("imported")
    cluster.fail(100)
    assert cluster.list_window() == ["old", "imported"]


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

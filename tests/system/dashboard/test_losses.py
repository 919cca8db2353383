"""Tests of the live loss curves of a running training job, shown with those of the previous job."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from executors.tracking.tensorboard import ScalarPoint
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.training_jobs import LOSS_FILE, LOSS_FILE_CONTENTS, add_losses, start_training_job
from tests.system.dashboard.page import Page


def report_losses(services: Services, generation: int, steps: range) -> None:
    points = [ScalarPoint(step, 1e9 + step, {"policy_loss": 3 / (1 + step), "value_loss": 0.5}) for step in steps]
    add_losses(services.files.logs.data_dir, CONFIG, generation, points)


@pytest.fixture
def url(services: Services) -> Iterator[str]:
    with serve_app(create_app(services)) as url:
        yield url


def test_loss_curves_update_live_and_include_the_previous_training_job(
    page: Page, url: str, services: Services, replica: MemoryReplica
) -> None:
    node_id = replica.status().node_id
    replica.commit_commands(
        JoinPeer(node_id, 1, "boot", "voter", url, PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
    )
    replica.commit_commands(start_training_job(replica.commit_commands, CONFIG, 6, node_id))
    finish_command = start_training_job(replica.commit_commands, CONFIG, 7, node_id)
    report_losses(services, 6, range(40))
    report_losses(services, 7, range(10))
    page.open(f"{url}/#config/{CONFIG}")
    page.wait_for_text("g6", "#losses .key-list")
    while_running = page.wait_for_text("g7", "#losses h2")
    assert "policy loss 0.3" in page.text("#losses")
    report_losses(services, 7, range(10, 30))
    page.refresh_until("policy loss 0.1", "#losses")
    page.run_script("document.querySelector('#losses svg[tabindex]').focus()")
    page.press("ARROW_LEFT")
    assert "g7" not in page.wait_for_text("g6 0.0769", "#losses .reading"), "g7 has not reached step 38"
    report_losses(services, 7, range(30, 60))
    replica.commit_commands(finish_command)
    page.refresh_until("policy loss 0.05", "#losses")
    page.wait_for_condition(lambda: page.text("#losses h2") != while_running, "the heading of a finished training job")
    assert page.console_messages() == []


def test_stored_curves_are_shown_without_their_node(
    page: Page, url: str, services: Services, replica: MemoryReplica
) -> None:
    report = start_training_job(replica.commit_commands, CONFIG, 6, "gone")
    replica.commit_commands(replace(report, loss_file=LOSS_FILE))
    services.files.blobs.add(LOSS_FILE_CONTENTS)
    page.open(f"{url}/#config/{CONFIG}")
    page.wait_for_text("g6", "#losses h2")
    page.open(f"{url}/#model/{report.outputs[0].digest}")
    page.wait_for("#model-losses .series")


def test_each_scalar_has_a_chart_of_its_own(page: Page, url: str, services: Services, replica: MemoryReplica) -> None:
    job = start_training_job(replica.commit_commands, CONFIG, 6, replica.status().node_id).job
    points = [ScalarPoint(step, 1e9, {"loss": 9 - step, "accuracy": step / 9, "lr": 1.25e-7}) for step in range(5)]
    add_losses(services.files.logs.data_dir, CONFIG, 6, [*points, ScalarPoint(0, 1e9, {}, omitted="grad/17")])
    for address in (f"job/{job}", f"curves?configs={CONFIG}"):
        page.open(f"{url}/#{address}")
        page.wait_for_text("grad/17", ".omitted")
        assert [title.split()[:2] for title in page.texts("[data-metric] h3")] == [
            ["loss", "5"],
            ["accuracy", "0.444"],
            ["lr", "1.25e-7"],
        ]


def test_the_chart_of_final_losses_omits_settings(page: Page, url: str, replica: MemoryReplica) -> None:
    report = start_training_job(replica.commit_commands, CONFIG, 6, "gone")
    replica.advance_time(1000)
    replica.commit_commands(replace(report, metrics={"Policy_Loss": "0.5", "loss_scale": "65536", "accuracy": "0.9"}))
    page.open(f"{url}/#config/{CONFIG}")
    chart_text = page.wait_for_text("Policy Loss", "#final-losses")
    assert "scale" not in chart_text
    assert "accuracy" not in chart_text

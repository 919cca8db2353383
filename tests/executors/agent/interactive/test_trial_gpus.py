"""The choice of GPUs for programs that run outside the queue."""

from __future__ import annotations

import pytest

from executors.agent.interactive.trial_gpus import choose_trial_gpus, choose_trial_gpus_of_node, scan_local_gpus
from executors.results.outcome import MAX_ERROR_CHARS, Failure
from executors.results.output_errors import explain_missing_gpu
from statemachine.commands.peers import DrainGpu
from statemachine.types import Gpu, Needs
from tests.support.gpu_cards import RTX_4090, build_nvml_script, format_card_uuid
from tests.support.state_machine import add_work, assign_work, given, join_node

ONE_GPU = Needs(gpus=1)


@pytest.mark.parametrize(("visible", "indexes"), [(None, [0, 1]), ("1", [1]), (format_card_uuid(0), [0]), ("", [])])
def test_the_shell_restricts_the_local_gpus(driver, monkeypatch, visible, indexes):
    driver.plays(*build_nvml_script(RTX_4090, RTX_4090))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    if visible is not None:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    assert choose_trial_gpus(Needs(gpus=2), scan_local_gpus()) == tuple(map(format_card_uuid, indexes))


def test_a_gpu_that_is_large_enough_is_preferred_to_a_free_one():
    gpus = [Gpu("small", memory_bytes=4), Gpu("large", memory_bytes=8, foreign_bytes=6)]
    assert choose_trial_gpus(ONE_GPU, gpus) == ("small",)
    assert choose_trial_gpus(Needs(gpus=1, vram_bytes=5), gpus) == ("large",)
    assert choose_trial_gpus(Needs(), gpus) == ()


def test_a_program_gets_at_most_one_mig_instance():
    assert choose_trial_gpus(Needs(gpus=2), [Gpu("m0", part_of="g"), Gpu("m1", part_of="g")]) == ("m0",)


def test_a_node_avoids_gpus_with_jobs_and_never_uses_a_drained_one():
    cluster = given(join_node("a", gpus=3), add_work("w", needs=ONE_GPU), assign_work("w", "a", gpus=("gpu0",)))
    cluster.apply_steps(DrainGpu("a", "gpu1", drain=True))
    assert choose_trial_gpus_of_node(cluster.state, "a", Needs(gpus=3)) == ("gpu2", "gpu0")
    assert choose_trial_gpus_of_node(cluster.state, "unknown", ONE_GPU) == ()


def test_only_a_program_that_was_given_no_gpu_is_told_to_request_one():
    failure = Failure("cuda", "RuntimeError: No CUDA GPUs are available".ljust(MAX_ERROR_CHARS))
    assert "needs = { gpus = 1 }" in explain_missing_gpu(failure, Needs(), ()).error[:MAX_ERROR_CHARS]
    assert explain_missing_gpu(failure, ONE_GPU, ("gpu0",)) == failure
    assert explain_missing_gpu(Failure("user", "KeyError"), Needs(), ()) == Failure("user", "KeyError")

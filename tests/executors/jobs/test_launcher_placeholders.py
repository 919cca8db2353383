"""The placeholders for torchrun in jobs without a gang, and the shipped template that uses them."""

from __future__ import annotations

from msgspec.structs import replace

from executors.jobs.templates import SINGLE_NODE_PORTS, find_placeholders_without_value, render_job_command
from ringrift_cluster.projects.manifest import load_builtin_template
from statemachine.settings.templates import Template
from tests.executors.jobs.test_templates import PATHS, WORK, job

LAUNCH = Template(argv=("{nodes}", "{rank}", "{gpu_count}", "{nproc}", "{master_addr}", "{master_port}"))


def test_a_single_node_job_gets_a_loopback_rendezvous_with_its_own_port() -> None:
    with_gpus = render_job_command(LAUNCH, WORK, job(gpus=("a", "b")), PATHS, {})
    without_gpus = render_job_command(LAUNCH, WORK, replace(job(), fence=6), PATHS, {})
    assert with_gpus.argv[:5] == ("1", "0", "2", "2", "127.0.0.1")
    assert without_gpus.argv[2:4] == ("0", "1")
    assert int(without_gpus.argv[5]) != int(with_gpus.argv[5]) in SINGLE_NODE_PORTS
    assert "MASTER_ADDR" not in with_gpus.env
    assert find_placeholders_without_value(LAUNCH, WORK, ()) == []


def test_parameters_and_defaults_with_the_same_names_keep_their_values() -> None:
    template, work = replace(LAUNCH, defaults={"rank": "16"}), replace(WORK, params={"nodes": "800"})
    assert render_job_command(template, work, job(), PATHS, {}).argv[:2] == ("800", "16")


def test_the_distributed_ringrift_template_differs_only_in_its_launcher() -> None:
    single, several = load_builtin_template("train"), load_builtin_template("train-distributed")
    assert several.argv[several.argv.index("--distributed") + 1 :] == single.argv[2:]
    assert replace(several, argv=single.argv, needs=single.needs, restart=single.restart) == single

"""A node may read the secret values of the programs that it runs, and no others."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine import settings as st
from statemachine.commands.plans import PinTemplate
from statemachine.commands.work import RunCommand
from statemachine.settings.game_configs import Stage
from statemachine.work.secret_access import list_secret_ids_of_node
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    given,
    join_node,
    start_job,
)


def list_readable_values(cluster: StateMachineCluster, node: str) -> set[str]:
    return set(cluster.state.secrets.get_values(list_secret_ids_of_node(cluster.state, node)).values())


def build_cluster() -> StateMachineCluster:
    return given(
        join_node("n1"),
        join_node("n2"),
        change_setting("autoscaling", st.Autoscaling(provider=("provider",))),
        define_template("t", env={"KEY": "template"}),
        add_work("item", template="t"),
        RunCommand("command", ("true",), 60_000, {"KEY": "command"}),
    )


def test_a_node_reads_the_values_of_its_jobs_until_they_end():
    cluster = build_cluster()
    assert list_readable_values(cluster, "n1") == set()
    cluster.apply_steps(assign_work("item", "n1"), assign_work("command", "n2"))
    assert list_readable_values(cluster, "n1") == {"template"}
    assert list_readable_values(cluster, "n2") == {"command"}
    cluster.apply_steps(start_job("item"), complete_job("item"))
    assert list_readable_values(cluster, "n1") == set()


def test_claiming_an_item_gives_no_access():
    cluster = build_cluster()
    assert cluster.apply_steps(claim_work("claim", "n1"))
    assert list_readable_values(cluster, "n1") == set()


def test_a_gateway_reads_the_values_of_the_jobs_on_its_ssh_hosts():
    cluster = build_cluster()
    cluster.apply_steps(
        change_setting("host/h", st.Host(gateway="n1", address="h", user="u")), join_node("h"), assign_work("item", "h")
    )
    assert list_readable_values(cluster, "n1") == {"template"}
    assert list_readable_values(cluster, "n2") == set()


def test_every_node_but_no_external_worker_reads_the_values_of_interactive_stages():
    cluster = build_cluster()
    cluster.apply_steps(
        define_template("show", env={"KEY": "show"}),
        define_template("play", env={"KEY": "pinned play"}),
        PinTemplate("play", "c"),
        PinTemplate("t", "c"),
        define_template("play", env={"KEY": "play"}),
        define_game_config(),
    )
    config = replace(cluster.state.config(CONFIG), show=Stage("show"), play=Stage("play"))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    assert list_readable_values(cluster, "n2") == {"show", "play", "pinned play"}
    assert list_readable_values(cluster, "external") == set()

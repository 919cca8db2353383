"""Every way to set `simulations` fixes the search depth, and `auto` makes it automatic."""

from __future__ import annotations

import json
from urllib.request import Request, urlopen

import pytest
from msgspec.structs import replace

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.extensions.learner import openspiel_settings
from statemachine.commands.configs import ResizeConfig
from statemachine.feature_levels import AUTOMATIC_DEPTH, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Sizes
from tests.ringrift_cluster.operations import test_learner_values
from tests.ringrift_cluster.operations.test_learner_values import HEX, Cluster
from tests.support.state_machine import change_setting

cluster = test_learner_values.cluster


def read_search(cluster: Cluster, key: str = "hex") -> tuple[int, int]:
    """Return `simulations` and `considered` after the leader has chosen a depth of 64."""
    cluster.voter.commit_commands(ResizeConfig(key.partition(".")[0], Sizes(simulations=64)))
    params = cluster.get_config(key).selfplay.stage.params
    return int(params["simulations"]), int(params["considered"])


@pytest.mark.parametrize(
    ("command", "key", "expected"),
    [
        ("configs set hex simulations=8", "hex", (8, 4)),
        ("configs set hex simulations=16", "hex", (16, 8)),
        (f"configs create new {' '.join(HEX)} simulations=auto", "new", (64, 16)),
        ("configs set hex simulations=16 max_simulations=24", "hex", (24, 12)),
        ("configs set hex max_simulations=0", "hex", (8, 4)),
        ("configs set hex gate.simulations=16 considered=6", "hex", (64, 6)),
        ("settings change config/hex selfplay.stage.params.simulations=8", "hex", (8, 4)),
        ("configs copy hex new", "new", (64, 16)),
        ("configs copy hex new simulations=8", "new", (8, 4)),
        (f"configs create new {' '.join(HEX)} --simulations 8", "new", (8, 4)),
        (f"configs create new {' '.join(HEX)} simulations=16", "new", (16, 8)),
        ("branch start hex new channels=16 simulations=32", "hex.new", (32, 16)),
        ("branch start hex new channels=16 simulations=32", "hex.new-control", (64, 16)),
    ],
)
def test_a_depth_that_a_user_sets_is_fixed(cluster: Cluster, command, key, expected) -> None:
    assert read_search(cluster) == (64, 16)
    cluster.run(*command.split())
    assert read_search(cluster, key) == expected


@pytest.mark.parametrize("level", [AUTOMATIC_DEPTH - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_write_of_the_whole_setting_fixes_only_a_changed_depth(cluster: Cluster, level: int) -> None:
    url = f"{cluster.url}/settings/config/hex"
    headers = {"Ringrift-Feature-Level": str(level), "Content-Type": "application/json"}
    for params, expected in (({"opening_plies": "1"}, 64), ({"simulations": "12"}, 12)):
        with urlopen(Request(url, headers=headers)) as response:
            value = json.load(response)["value"]
        assert ("max_simulations" in value["selfplay"]) is (level >= AUTOMATIC_DEPTH)
        value["selfplay"]["stage"]["params"] |= params
        urlopen(Request(url, json.dumps({"value": value}).encode(), headers, method="PUT")).close()
        assert read_search(cluster)[0] == expected


def test_auto_restores_the_range(cluster: Cluster) -> None:
    cluster.run("configs", "set", "hex", "max_simulations=100")
    config = cluster.get_config()
    for old, new in (("auto", "500"), ("500", "auto"), ("auto", "auto")):
        result = cluster.run("configs", "set", "hex", f"simulations={new}")
        change = result["values"][0]
        assert (change["old"], change["new"], result["warnings"]) == (old, new, [])
    assert cluster.get_config() == config
    read_search(cluster)
    entries = [
        cluster.run("configs", "get", "hex", f"selfplay.{name}") for name in ("simulations", "considered", "batch")
    ]
    assert [entry["automatic_text"] for entry in entries] == ["64", "16", None]


def test_an_existing_config_keeps_its_depth_until_it_is_set_to_auto(cluster: Cluster) -> None:
    config = cluster.get_config()
    facts = measure_game_properties(HEX[1])
    sizes = openspiel_settings.choose_default_hyperparameters(facts)
    old_config = openspiel_settings.build_openspiel_game_config(facts, sizes, has_fixed_depth=True)
    cluster.voter.commit_commands(change_setting("config/old", replace(old_config, network=config.network)))
    for key, depth in (("old", 8), ("hex", 64)):
        assert read_search(cluster, key)[0] == depth
        assert not cluster.run("configs", "create", key, *HEX)["created"]
    cluster.expect_refusal("branch", "start", "old", "new", "channels=16", "max_simulations=64")
    cluster.run("configs", "set", "old", "simulations=auto")
    assert cluster.get_config("old") == replace(
        cluster.get_config(), training=old_config.training, gate=old_config.gate
    )


@pytest.mark.parametrize("value", ["pacing=lockstep", "selfplay.engine=policy-only", "max_simulations=5000"])
def test_auto_is_refused_where_it_cannot_work(cluster: Cluster, value: str) -> None:
    cluster.expect_refusal("configs", "set", "hex", "simulations=auto", value)


def test_a_maximum_below_the_depth_is_refused(cluster: Cluster) -> None:
    cluster.expect_refusal("configs", "set", "hex", "max_simulations=4")


@pytest.mark.parametrize(("value", "count"), [("considered=4", 1), ("considered=6", 0)])
def test_a_value_that_does_not_stay_in_effect_gets_a_warning(cluster: Cluster, value: str, count: int) -> None:
    assert len(cluster.run("configs", "set", "hex", value)["warnings"]) == count

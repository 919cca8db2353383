"""Tests of value parsing and updates in `ringrift-node settings` and `feature-level`."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.runner import DISABLED_MESSAGE
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Gpu, Needs, PeerFacts
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import join_node, resolve_secret


def test_a_number_that_could_mean_two_things_is_refused_where_it_is_typed(cli: Any) -> None:
    assert mentions(cli("search", "report", "s0", "1", "0", "1,234", code=2), "1234 1.234")
    assert mentions(cli("settings", "change", "limits", "jobs_per_gpu=1,234", code=2), "1234 1.234")
    cli("settings", "change", "limits", "jobs_per_gpu=1_234")
    assert '"jobs_per_gpu": 1234' in cli("settings", "show", "limits")


@pytest.mark.parametrize(("typed", "jobs"), [("1e1", 10), ("12.0", 12), ("12,0", 12), ("1.5k", 1500)])
def test_a_whole_number_in_any_notation_is_one_for_a_setting(typed: str, jobs: int, cli: Any) -> None:
    cli("settings", "change", "limits", f"jobs_per_peer={typed}")
    assert f'"jobs_per_peer": {jobs},' in cli("settings", "show", "limits")
    assert "jobs_per_peer" in cli("settings", "change", "limits", "jobs_per_peer=1,5", code=1)


def test_true_and_false_are_read_in_any_letter_case(cli: Any) -> None:
    for typed in ("True", "FALSE"):
        cli("settings", "change", "autoscaling", f"dry_run={typed}")
        assert f'"dry_run": {typed.lower()}' in cli("settings", "show", "autoscaling")


def test_scaling_that_is_off_names_a_command_that_turns_it_on(cli: Any) -> None:
    (command,) = re.findall("`ringrift-node (settings change .*?)`", DISABLED_MESSAGE)
    cli(*command.split())
    assert '"enabled": true' in cli("settings", "show", "autoscaling")


def test_one_field_of_a_setting_is_changed_and_the_others_stay(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "seed", "demo")
    before = voter.machine.state.config("hex8_3p")
    assert before is not None
    cli("settings", "change", "config/hex8_3p", "weight=21", "gate.stage.template=mine", "enabled=false")
    stage = replace(before.gate.stage, template="mine")
    wanted = replace(before, weight=21, enabled=False, gate=replace(before.gate, stage=stage))
    assert voter.machine.state.config("hex8_3p") == wanted
    assert mentions(cli("settings", "change", "config/hex8_3p", "wieght=1", code=1), "wieght weight")
    assert "gates" in cli("settings", "change", "config/hex8_3p", "gates.x=1", code=2)
    assert voter.machine.state.config("hex8_3p") == wanted


def test_a_field_that_holds_text_takes_what_looks_like_a_number(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "set", "template/train", '{"argv": ["train", "{dropout}"], "defaults": {"lr": "0.1"}}')
    cli("settings", "change", "template/train", "env.X=1", 'env.Y="2"', "env.Z=true", "defaults.lr=5", "private=true")
    train = voter.machine.state.template("train")
    assert train is not None
    assert (train.defaults, train.private) == ({"lr": "5"}, True)
    assert [resolve_secret(voter.machine.state, train.env[name]) for name in "XYZ"] == ["1", "2", "true"]


def test_a_parameter_that_a_template_does_not_have_is_refused_with_those_that_it_has(
    cli: Any, voter: FakeVoter
) -> None:
    cli("settings", "seed", "demo")
    stage = "training.stage.params"
    said = cli("settings", "change", "config/hex8_3p", "weight=7", f"{stage}.dropout=0.2", code=2)
    assert mentions(said, "training dropout learning_rate")
    cli("settings", "change", "config/hex8_3p", f"{stage}.learning_rate=0.2")
    config = voter.machine.state.config("hex8_3p")
    assert config is not None
    assert (config.training.stage.params["learning_rate"], config.weight == 7) == ("0.2", False)


def test_one_of_several_words_is_taken_in_any_letter_case(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "seed", "Demo")
    assert set(voter.machine.state.configs()) == {"connect4_2p", "square8_2p", "hex8_3p"}


@pytest.mark.parametrize("level", range(MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL))
def test_the_feature_level_is_shown_with_what_it_waits_for_and_raised(cli: Any, voter: FakeVoter, level: int) -> None:
    next_level = str(level + 1)
    voter.commit_commands(join_node("gpu-7", feature_level=level))
    shown = cli("cluster", "feature-level")
    assert mentions(shown, level, next_level, "gpu-7")
    assert f"ringrift-node cluster feature-level {next_level}" not in shown
    assert mentions(cli("cluster", "feature-level", next_level, code=1), "gpu-7")
    voter.commit_commands(join_node("gpu-7", incarnation=2))
    assert mentions(cli("cluster", "feature-level"), "gpu-7", f"ringrift-node cluster feature-level {next_level}")
    cli("cluster", "feature-level", next_level)
    assert json.loads(cli("cluster", "feature-level", "--json"))["level"] == level + 1


def test_only_the_setting_of_a_controller_can_be_removed(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "set", "controller/population", '{"enabled": false}')
    cli("settings", "set", "template/probe", '{"argv": ["probe"]}')
    cli("settings", "remove", "controller/population")
    cli("settings", "remove", "template/probe", code=1)
    assert set(voter.machine.state.settings) == {"template/probe"}


def test_a_setting_can_be_set_to_what_get_printed(cli: Any, voter: FakeVoter, tmp_path: Path) -> None:
    cli("settings", "set", "template/probe", '{"argv": ["probe"]}')
    before = voter.machine.state.template("probe")
    assert before is not None
    printed = tmp_path / "probe"
    printed.write_text(cli("settings", "show", "template/probe").replace('"probe"', '"other"'))
    cli("settings", "set", "template/probe", f"@{printed}")
    assert voter.machine.state.template("probe") == replace(before, argv=("other",))


def test_a_price_can_be_set_for_a_node_that_is_not_in_the_inventory(cli: Any) -> None:
    def price_after(field: str) -> float | None:
        cli("settings", "change", "machine/gpu-1", field)
        machine = json.loads(cli("settings", "show", "machine/gpu-1", "--json"))["value"]
        return float(machine["price_per_hour"]) * 100 if "price_per_hour" in machine else machine["cents"]

    assert price_after("cents=200") == 200
    cli("settings", "change", "machine/gpu-1", "cents=cheap", code=2)
    fields = ("cents=38.5", "cents=7", "price_per_hour=0.005", "price_per_hour=2", "cents=null")
    assert [price_after(field) for field in fields] == [38.5, 7, 0.5, 200, None]
    cli("settings", "change", "machine/gpu-2", "cents=1", code=5)


def test_the_cost_of_a_work_item_has_the_currency_of_the_bill(cli: Any, voter: FakeVoter) -> None:
    facts = PeerFacts(cpu_slots=1, gpus=(Gpu("GPU-0", memory_bytes=1 << 34),), feature_level=SUPPORTED_FEATURE_LEVEL)
    voter.commit_commands(JoinPeer("gpu-1", 2, "boot", "follower", "", facts))
    cli("settings", "change", "billing", "currency=EUR")
    cli("settings", "change", "machine/gpu-1", "price_per_hour=3600")
    voter.commit_commands(
        ChangeSetting("template/t", '{"argv":["true"]}'), AddWork("w", "t", template="t", needs=Needs(gpus=1))
    )
    voter.commit_commands(PlaceWork("w", "gpu-1", 2, gpus=("GPU-0",)))
    voter.pass_time(2)
    assert "2.00 EUR" in cli("work", "show", "w")

"""Below feature level 4, nothing that sets `needs.nodes` reaches the log, because older releases cannot decode it."""

from __future__ import annotations

import pytest

from ringrift_cluster.api.feature_levels import get_feature_level_required_by_command
from ringrift_cluster.raft.proposals import _validate_commands
from statemachine.commands import Command, IdempotentCommand, SignedCommand
from statemachine.commands.searches import StartSearch
from statemachine.feature_levels import GANGS
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import Dimension, Needs
from tests.support.gangs import add_gang_work


def commands_with_needs(nodes: int) -> list[Command]:
    item = add_gang_work("w", nodes=nodes)
    search = StartSearch("s", (Dimension("x", "0", "1"),), item, "loss")
    return [item, search, SignedCommand("root", IdempotentCommand("r", 1, search))]


def test_the_api_and_the_leader_refuse_a_gang_at_level_3() -> None:
    for command in commands_with_needs(nodes=2):
        assert get_feature_level_required_by_command(command) == GANGS
        assert _validate_commands([command], GANGS - 1) is not None
        assert _validate_commands([command], GANGS) is None
    assert _validate_commands(commands_with_needs(nodes=1), GANGS - 1) is None


def test_a_template_needs_level_4_only_with_several_nodes() -> None:
    single, several = (settings_codec.encode(Template(("true",), needs=Needs(gpus=2, nodes=n))) for n in (1, 2))
    assert "nodes" not in single
    with pytest.raises(ValueError, match="nodes"):
        settings_codec.decode_setting_json("template/t", several, level=GANGS - 1)

"""Below feature level 4, nothing that sets `needs.nodes` reaches the log, because older releases cannot decode it."""

from __future__ import annotations

import pytest

from ringrift_cluster.api.feature_levels import required_level
from ringrift_cluster.raft.proposals import _validate_commands
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.support.gangs import gang_item


def test_the_api_and_the_leader_refuse_a_gang_at_level_3() -> None:
    assert required_level(gang_item("w")) == 4
    assert _validate_commands([gang_item("w")], 3) is not None
    assert _validate_commands([gang_item("w")], 4) is None
    assert _validate_commands([gang_item("w", nodes=1)], 3) is None


def test_a_template_needs_level_4_only_with_several_nodes() -> None:
    single, several = (settings_codec.encode(Template(("true",), needs=Needs(gpus=2, nodes=n))) for n in (1, 2))
    assert "nodes" not in single
    with pytest.raises(ValueError, match="nodes"):
        settings_codec.decode("template/t", several, level=3)

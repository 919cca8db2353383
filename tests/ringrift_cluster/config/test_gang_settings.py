"""The node settings `gang_network` and `gang_interface`."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.config.members import SettingsError

GANG = {"gang_network": "east", "gang_interface": "eth0"}


@pytest.mark.parametrize(
    ("flags", "option"),
    [
        ({"gang_network": "east"}, "gang.interface"),
        ({"gang_interface": "eth0"}, "gang.network"),
        ({**GANG, "gang_interface": "eth0,eth1"}, "gang.interface"),
        ({"labels": "gang-network:east"}, "gang.network"),
        ({**GANG, "labels": ",".join(f"label{number}" for number in range(31))}, "labels"),
    ],
)
def test_incomplete_or_invalid_settings_are_refused(tmp_path: Path, flags: dict[str, str], option: str) -> None:
    base = {"cluster": "127.0.0.1:1", "data_dir": tmp_path}
    assert load_node_config({**base, **GANG}).gang_network == "east"
    with pytest.raises(SettingsError, match=option):
        load_node_config({**base, **flags})

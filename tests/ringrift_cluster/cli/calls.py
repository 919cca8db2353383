"""Command invocations and state changes shared by the CLI tests."""

from __future__ import annotations

from click.testing import CliRunner

from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts

runner = CliRunner()


#: the node gpu-1 with this release
UPGRADED = JoinPeer(
    "gpu-1", 2, "boot", "follower", "http://gpu-1:8770", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)
)

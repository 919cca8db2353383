"""The lines of a model's provenance."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.cli.render.lineage import format_provenance_lines
from statemachine.clock import ClusterClock
from statemachine.schema.models import Cost, Derivation


def test_the_build_of_torch_is_shown_if_it_is_known():
    derivation = Derivation("", "train", {}, "", "", "gpu-1", "V100", Cost())
    known, unknown = (
        dict(format_provenance_lines(value, {}, 0, "USD", ClusterClock()))
        for value in (replace(derivation, torch="2.14.1+cu126"), derivation)
    )
    assert known == {**unknown, "torch": "2.14.1+cu126"}
    assert "torch" not in unknown

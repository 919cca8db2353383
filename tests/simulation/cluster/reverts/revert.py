"""The definition of a revert, and the values that many reverts use."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from tests.simulation.cluster.directed.runner import DirectedScenario
from tests.simulation.cluster.findings import Rule

#: A feature level that no cluster reaches, which turns off a rule of the state machine.
NEVER = 1_000
CONTROLLERS = "ringrift_cluster.controllers"


class Revert(NamedTuple):
    #: The assertion that must fail without the fix.
    rule: Rule
    #: The actions that violate the assertion without the fix, and no assertion with it.
    scenario: DirectedScenario
    #: The replacement for each product attribute, by its full name.
    patches: Mapping[str, object]
    #: The assertions that detect the same fault in the same step.
    other_rules: tuple[Rule, ...] = ()

"""The routes, controllers, alerts and checks that optional features add to a node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from fastapi import APIRouter

from ringrift_cluster.controllers.manager import POLICIES, Policy
from ringrift_cluster.monitoring.alerts.summary import AlertSource
from statemachine.settings.game_configs import GameConfig


@dataclass(frozen=True, eq=False)
class ExtensionParts:
    """The additions of one feature or of several. Instances are compared by identity, so that they can key a cache."""

    routers: Sequence[APIRouter] = ()
    #: Controllers in the format of `POLICIES`.
    policies: Mapping[str, tuple[Policy, float]] = field(default_factory=dict)
    alert_sources: Sequence[AlertSource] = ()
    #: Each check returns warnings about a config.
    config_checks: Sequence[Callable[[GameConfig], list[str]]] = ()

    @classmethod
    def combine(cls, parts: Sequence[ExtensionParts]) -> ExtensionParts:
        return cls(
            routers=[router for part in parts for router in part.routers],
            policies={name: policy for part in parts for name, policy in part.policies.items()},
            alert_sources=[source for part in parts for source in part.alert_sources],
            config_checks=[check for part in parts for check in part.config_checks],
        )

    @property
    def all_policies(self) -> Mapping[str, tuple[Policy, float]]:
        """The controllers of the core and of the features."""
        return {**POLICIES, **self.policies}

    def check_config(self, config: GameConfig) -> list[str]:
        return [warning for check in self.config_checks for warning in check(config)]

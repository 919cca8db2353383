"""Operations on game configs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.configs import (
    ConfigChange,
    ConfigChanged,
    ConfigList,
    ConfigResumption,
    ConfigView,
    NewConfig,
)


class ConfigOperations(OperationGroup):
    @operation
    def configs(self) -> Flow[ConfigList]:
        """List the configs with their pauses and limits."""
        return self.session.get("/configs", ConfigList)

    @operation
    def config(self, config: str, view: View = View()) -> Flow[ConfigView]:
        """Return a config with its pause, its limits and the values that can be set."""
        return self.session.get(build_resource_path("configs", config), ConfigView, view)

    @operation
    def config_create(
        self,
        config: str,
        values: Mapping[str, Any] | None = None,
        *,
        copy_of: str = "",
        setting: dict[str, Any] | None = None,
        by: str = "",
    ) -> Flow[ConfigChanged]:
        """Create a config as a copy of another, or from a complete setting. `values` are as in `config_set`."""
        body = NewConfig(config=config, copy_of=copy_of, setting=setting, values=dict(values or {}), by=by)
        return self.session.send(body)

    @operation
    def config_set(
        self,
        config: str,
        values: Mapping[str, Any],
        *,
        clear_overrides: bool = False,
        expected_version: int = -1,
        by: str = "",
    ) -> Flow[ConfigChanged]:
        """Set parameters, fields or limits by name, as in `{"epochs": 5, "pause_after": "8h"}`.

        With `clear_overrides`, all earlier changes are overwritten when the project's settings are next written.
        """
        body = ConfigChange(
            config=config,
            values=dict(values),
            clear_overrides=clear_overrides,
            expected_version=expected_version,
            by=by,
        )
        return self.session.send(body)

    @operation
    def config_resume(
        self, config: str, limits: Mapping[str, Any] | None = None, *, by: str = ""
    ) -> Flow[ConfigChanged]:
        """Resume a config, optionally with new limits such as `{"pause_after_generations": 5}`."""
        body = ConfigResumption(config=config, limits=dict(limits or {}), by=by)
        return self.session.send(body)

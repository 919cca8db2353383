"""Remembers the initial value of an automatic size when a user fixes that size."""

from __future__ import annotations

from operator import attrgetter
from typing import cast

from msgspec.structs import replace

from statemachine.schema.configs import ConfigSizes
from statemachine.settings import codec as settings_codec
from statemachine.settings.automatic_sizes import SIZE_NAMES
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import DEPTH_PATH, MAX_DEPTH_PATH, is_depth_automatic, read_config_depth
from statemachine.txn import Txn
from statemachine.types import Sizes


def record_initial_sizes(txn: Txn, name: str, value: str) -> None:
    """Call this before a setting changes. The user's value must not become the minimum of the automatic size."""
    group, _, key = name.partition("/")
    old = txn.state.stored_configs.get(key) if group == "config" else None
    if old is None or not old.training.is_independent:
        return
    new = cast(GameConfig, settings_codec.decode_setting_json(name, value))
    values = {
        path: attrgetter(path)(old)
        for path, size in SIZE_NAMES.items()
        if old.training.is_automatic(size) and size in new.training.fixed_sizes
    }
    if is_depth_automatic(old) and not is_depth_automatic(new):
        values |= {DEPTH_PATH: read_config_depth(old), MAX_DEPTH_PATH: old.selfplay.max_simulations}
    if values:
        row = txn.sizes.get(key) or ConfigSizes(key, Sizes(), txn.now_ms)
        txn.sizes.put(key, replace(row, initial_values=dict(sorted((row.initial_values | values).items()))))

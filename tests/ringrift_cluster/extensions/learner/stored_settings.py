"""The templates and the config `old` that `configs create` stored for `hex(board_size=3)` at feature level 4."""

from __future__ import annotations

import json
from pathlib import Path

from statemachine.commands.cluster import ChangeSetting

_SETTINGS = json.loads(Path(__file__).with_name("hex3_at_level_4.json").read_text())
STORE_OLD_CONFIG = ChangeSetting("config/old", json.dumps(_SETTINGS["config/old"]))
STORE_OLD_TEMPLATES = [
    ChangeSetting(name, json.dumps(value)) for name, value in _SETTINGS.items() if name.startswith("template/")
]

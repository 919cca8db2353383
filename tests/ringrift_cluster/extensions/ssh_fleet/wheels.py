"""Wheels for machines that install nothing."""

from __future__ import annotations

import io
import zipfile

from ringrift_cluster.fleet.wheel import Wheel
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL


def build_stand_in_wheel(level: int) -> Wheel:
    """Return a wheel that has only its feature levels. Its major version is the highest level that it supports."""
    source = f"SUPPORTED_FEATURE_LEVEL = {level}\n"
    if level > MINIMUM_FEATURE_LEVEL:
        source += f"MINIMUM_FEATURE_LEVEL = {MINIMUM_FEATURE_LEVEL}\n"
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        archive.writestr(zipfile.ZipInfo("statemachine/feature_levels.py"), source)
    return Wheel(f"ringrift_cluster-{level}.0-py3-none-any.whl", buffer.getvalue())

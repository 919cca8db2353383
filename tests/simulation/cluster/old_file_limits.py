"""The limits on old files, which a run lowers in order to reach them."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import NamedTuple
from unittest.mock import patch

from statemachine.artifacts import old_files
from statemachine.settings import Retention


class OldFileLimits(NamedTuple):
    games: int
    models: int
    size_bytes: int
    #: A `former_models` below this value is a fixed limit. Few runs have as many champions as the real default.
    default_former_models: int = Retention().former_models
    #: The same for `rejected_models`.
    default_rejected_models: int = Retention().rejected_models

    @property
    def default_retention(self) -> Retention:
        return Retention(former_models=self.default_former_models, rejected_models=self.default_rejected_models)

    def get_max_files(self, kind: str) -> int:
        return self.games if kind == "games" else self.models

    def patch_product(self) -> AbstractContextManager[object]:
        max_files = {"games": self.games, "model": self.models}
        return patch.multiple(
            old_files, MAX_OLD_FILES=max_files, MAX_OLD_BYTES=self.size_bytes, _DEFAULT_RETENTION=self.default_retention
        )


DOCUMENTED_LIMITS = OldFileLimits(games=15_000, models=1_000, size_bytes=100 * 10**9)

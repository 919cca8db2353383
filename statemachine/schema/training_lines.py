"""Row types for the line of training: the models and states from which a config's training continues."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.trends import Trend
from statemachine.feature_levels import SOUND_MODELS, STRENGTH_TRENDS
from statemachine.versioned_structs import SinceLevel


class LineStep(Struct, frozen=True, gc=False):
    """A model, and the training state that belongs to it, from which a training job can start."""

    model: str
    #: Empty if the model has no state.
    state: str = ""
    #: The sequence number at which the step joined its line.
    seq: int = 0


#: The steps of one line, newest first. The last step is the model with which the line started.
Line = tuple[LineStep, ...]


class RestoredLine(Struct, frozen=True, gc=False):
    """The line that was current in a restored backup. The files that are recovered afterwards continue that line."""

    first_model: str
    #: The sequence number from which the line was current.
    since_seq: int


class Collapse(Struct, frozen=True, gc=False):
    """A model of the line that cannot play, or is much weaker than the champion."""

    model: str
    reason: str
    at_ms: int


class CollapseSeries(Struct, frozen=True, gc=False):
    """Collapses under one champion that have followed each other closely."""

    count: int
    latest: Collapse


class SoundModel(Struct, frozen=True, gc=False):
    """A model of the line whose gating test showed no large loss."""

    model: str
    #: Number of collapses after which training has returned to the model.
    returns: int = 0


class TrainingLines(Struct, frozen=True, gc=False):
    """The lines of training of one config or branch."""

    config: str
    #: The current line, followed by the lines that it has replaced. A rollback returns to one of those.
    lines: tuple[Line, ...]
    #: The sequence number at which the config changed to its current line, or 0 if that is its first line.
    changed_seq: int = 0
    #: For each champion that is no step, such as the model of a user's item, the first model of its line.
    lines_by_champion: dict[str, str] = {}
    #: None if the cluster has not been restored since the config got its first line.
    restored: RestoredLine | None = None
    #: The latest collapse, until a later model is tested as sound, or the champion changes.
    collapse: Collapse | None = None
    #: Unlike `collapse`, the series outlasts a sound model.
    collapse_series: Annotated[CollapseSeries | UnsetType, SinceLevel(SOUND_MODELS)] = UNSET
    #: The newest model that was tested as sound.
    sound: Annotated[SoundModel | UnsetType, SinceLevel(SOUND_MODELS)] = UNSET
    #: How the strength of the current line changes.
    trend: Annotated[Trend | UnsetType, SinceLevel(STRENGTH_TRENDS)] = UNSET
    #: The sequence number at which `trend` last changed.
    trend_seq: Annotated[int | UnsetType, SinceLevel(STRENGTH_TRENDS)] = UNSET

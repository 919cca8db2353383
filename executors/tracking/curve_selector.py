"""Decides which curves a recording keeps, from which source, and with how many points. No I/O.

Each curve is recorded from one source, and a file takes precedence over the program's output. If any file has a loss,
the output adds only the losses whose names it spells out.

Long runs are downsampled progressively: all of the first 512 values of a loss are kept, then every second value of the
next 512, and so on.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterable
from pathlib import Path

from executors.text.plurals import format_count
from executors.tracking import curve_names, sources
from executors.tracking.curve_names import MAX_CURVES, is_loss_name, rank_curve
from executors.tracking.loss_parser import LossReport
from executors.tracking.recording_state import RecordingState
from executors.tracking.sources import OUTPUT_LOGS, PROGRESS
from executors.tracking.steps import StepCounter
from executors.tracking.tensorboard import ScalarPoint

#: The number of values of a loss that are kept before downsampling starts.
DOWNSAMPLE_AFTER_REPORTS = 512
#: Other scalars get this fraction of a loss's values, because there can be many of them.
SCALAR_SHARE = 1 / 4
#: The maximum number of omitted curves that are counted.
MAX_OMITTED_NAMES = 10_000


class CurveSelector:
    """Turns the reports of one start of a training program into the points to record."""

    def __init__(self, state: RecordingState) -> None:
        self._state = state
        #: The latest point of each curve, if downsampling has dropped that point.
        self._skipped: dict[str, ScalarPoint] = {}
        #: The curves whose recorded points are to be deleted, because they are omitted or being read again.
        self.superseded_curves: set[str] = set()
        self.omitted_curves: set[str] = set()

    def pop_skipped_points(self) -> list[ScalarPoint]:
        """Return the latest points that downsampling has dropped, so that each curve can end with its final value."""
        points = list(self._skipped.values())
        self._skipped.clear()
        return points

    def restart_source(self, source: str) -> None:
        """Discard the step numbers and curves of a source that is about to be read again."""
        state = self._state
        state.steps = {key: steps for key, steps in state.steps.items() if key.partition("\n")[0] != source}
        for curve in [curve for curve, owner in state.sources.items() if owner == source]:
            self._mark_curve_for_replacement(curve)

    def select_points(self, source: str, new_reports: Iterable[LossReport], now_s: float) -> list[ScalarPoint]:
        """Return the points of a source's new reports that remain after downsampling."""
        reports = [
            report._replace(values=values)
            for report in new_reports
            if (values := self._select_recorded_values(source, report))
        ]
        counts, points = self._state.value_counts, []
        since_s = self._state.polled_at_s or now_s
        for number, report in enumerate(reports, 1):
            step, at_s = self._assign_step_number(source, report), since_s + (now_s - since_s) * number / len(reports)
            values = {}
            for name in filter(counts.__contains__, report.values):
                interval = 1 << (counts[name] // scale_limit(DOWNSAMPLE_AFTER_REPORTS, name)).bit_length()
                if counts[name] % interval:
                    self._skipped[name] = ScalarPoint(step, at_s, {name: report.values[name]})
                else:
                    self._skipped.pop(name, None)
                    values[name] = report.values[name]
                counts[name] += 1
            if values:
                points.append(ScalarPoint(step, at_s, values))
        return points

    def _assign_step_number(self, source: str, report: LossReport) -> int:
        if sources.is_event_file(source):
            return report.counters["step"]
        # In a file, the rows of each split may have their own step numbers. Printed reports are in time order.
        is_independent = report.counters and source not in (PROGRESS, *OUTPUT_LOGS)
        split = curve_names.detect_train_val_split(" ".join(report.values)) if is_independent else ""
        key = source if split in ("", curve_names.TRAIN) else f"{source}\n{split}"
        steps = self._state.steps.setdefault(key, StepCounter())
        return steps.assign_next_step(report.counters, report.values, is_from_heading=report.has_counters_of_heading)

    def _select_recorded_values(self, source: str, report: LossReport) -> dict[str, float]:
        """Return the values of a report by curve name, without those that are omitted or come from another source."""
        # A trainer may continue a curve in a new event file of the same directory.
        source = f"{Path(source).parent}/" if sources.is_event_file(source) else source
        state, values = self._state, {}
        owners = state.sources
        if source not in OUTPUT_LOGS and any(map(is_loss_name, report.values)):
            self._discard_guessed_curves()
        for reported_name, value in report.values.items():
            owner = owners.get(curve_names.build_canonical_curve_key(reported_name), source)
            name = reported_name if owner == source else _qualify_shared_name(reported_name, source, owner)
            curve = curve_names.build_canonical_curve_key(name)
            if name not in report.guessed_names:
                state.guessed.discard(curve)
            elif any(file not in OUTPUT_LOGS and is_loss_name(key) for key, file in owners.items()):
                continue
            if owners.get(curve) in OUTPUT_LOGS and source not in OUTPUT_LOGS:
                self._mark_curve_for_replacement(curve)
                del owners[curve]
            if owners.get(curve, source) == source and self.admit_curve(name):
                if name in report.guessed_names and curve not in owners:
                    state.guessed.add(curve)
                owners[curve], values[name] = source, value
        return values

    def admit_curve(self, name: str) -> bool:
        """Return whether a curve is recorded. A curve that exceeds the limit displaces the one of lowest priority."""
        counts = self._state.value_counts
        if name in counts or name in self.omitted_curves:
            return name in counts
        counts[name] = 0
        if len(counts) > MAX_CURVES:
            omitted_name = max(counts, key=rank_curve)
            del counts[omitted_name]
            if omitted_name != name:
                self.superseded_curves.add(omitted_name)
                self._skipped.pop(omitted_name, None)
            if len(self.omitted_curves) < MAX_OMITTED_NAMES:
                self.omitted_curves.add(omitted_name)
        return name in counts

    def _discard_guessed_curves(self) -> None:
        """Delete the curves that were guessed before the trainer wrote its first loss to a file."""
        for curve in self._state.guessed:
            self._mark_curve_for_replacement(curve)
            del self._state.sources[curve]
        self._state.guessed.clear()

    def _mark_curve_for_replacement(self, curve: str) -> None:
        """Mark a curve's recorded points for deletion, and restart its downsampling."""
        for name in list(self._state.value_counts):
            if curve_names.build_canonical_curve_key(name) == curve:
                self.superseded_curves.add(name)
                del self._state.value_counts[name]
                self._skipped.pop(name, None)


def scale_limit(limit: int, name: str) -> int:
    return limit if is_loss_name(name) else int(limit * SCALAR_SHARE)


def _qualify_shared_name(name: str, source: str, owner: str) -> str:
    """Prefix a name with its source, as in `critic/loss`, if the source `owner` has used it for a different curve.

    Files of different formats, or of the same name, usually hold the same curve.
    """
    file, other_file = Path(source), Path(owner)
    is_same_format = source.endswith("/") == owner.endswith("/") and (
        source.endswith("/") or file.suffix.lower() == other_file.suffix.lower()
    )
    if is_same_format and file.name != other_file.name and not {source, owner} & {PROGRESS, *OUTPUT_LOGS}:
        return curve_names.normalize_curve_name(f"{file.name if source.endswith('/') else file.stem}/{name}")
    return name


def describe_omissions(curves: Collection[str], files: Collection[str]) -> str:
    """Describe the curves and files that exceed the limits, or return "" if there are none."""
    limits = ((curves, "curve", MAX_CURVES), (files, "metrics file", sources.MAX_FILES))
    return " ".join(
        f"Omitted {'at least ' if len(names) == MAX_OMITTED_NAMES else ''}{format_count(len(names), noun)} "
        f"beyond the limit of {limit}, such as {', '.join(map(ascii, heapq.nsmallest(3, names)))}."
        for names, noun, limit in limits
        if names
    )

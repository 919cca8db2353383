"""Assigns step numbers to loss reports, from the counters that a program prints with them."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec import Struct

from statemachine.types import MAX_COUNT

#: The names of training progress counters, most fine-grained first.
COUNTERS = ("step", "iteration", "batch", "update", "epoch", "sample")


class StepCounter(Struct):
    """Derives a nondecreasing step number from a program's counters, which may restart, for example in each epoch.

    Reports are numbered consecutively if they have no counter, or if a loss is reported several times per epoch and
    the epoch is the only counter. The same holds for the counter of a heading, which several reports can share.
    """

    #: The name of the tracked counter. Empty while reports are numbered consecutively.
    counter: str = ""
    last: int = 0
    #: The total number of steps before the counter last restarted.
    before: int = 0
    epoch: int = 0
    #: The losses that were reported at step `last`.
    names: set[str] = set()
    #: Whether the last report had the counters of a heading.
    follows_headings: bool = False

    def assign_next_step(
        self, counters: Mapping[str, int], names: Collection[str] = (), *, is_from_heading: bool = False
    ) -> int:
        """Return the step number for the next report, which contains the losses `names`."""
        previous_step, repeats = self.last, not self.names.isdisjoint(names)
        if self.follows_headings and not is_from_heading:
            self.counter = ""
        self.follows_headings = is_from_heading
        if not self.counter:
            self.counter = next((name for name in COUNTERS if name in counters), "")
            if (is_from_heading or self.counter == "epoch") and counters[self.counter] < self.last:
                self.counter = ""
        if self.counter in counters:
            self._update_step_from_counter(counters[self.counter], counters.get("epoch", self.epoch))
        if (is_from_heading or self.counter == "epoch") and self.last == previous_step and repeats:
            self.counter = ""
        if not self.counter and (repeats or not self.names):
            self.last = min(self.last + 1, MAX_COUNT)
        self.names = {*names} if self.last != previous_step or repeats else {*self.names, *names}
        return self.last

    def _update_step_from_counter(self, value: int, epoch: int) -> None:
        step = value + self.before
        if step < self.last or (step == self.last and self.counter == "batch" and epoch > self.epoch and self.names):
            self.before = self.last + (value == 0)
        self.last, self.epoch = min(value + self.before, MAX_COUNT), epoch

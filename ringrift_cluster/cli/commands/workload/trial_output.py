"""What `workload adopt` says on stderr while it tries the programs of a checkout."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, Thread

from executors.types import Progress
from ringrift_cluster.cli.render.format import pairs
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.projects import stage_trials
from ringrift_cluster.projects.stage_trials import StageResult

#: nothing is said for so long at most
QUIET_S = 5.0


class TrialOutput(stage_trials.TrialObserver):
    """Says on stderr what the trials do, also when a program says nothing for a while."""

    def __init__(self) -> None:
        self._said_at = time.monotonic()
        self._running: dict[str, float] = {}

    def started(self, stage: str, folder: str) -> None:
        self._running[stage] = time.monotonic()
        self._say(stage, f"runs; its logs are in {folder}")

    def advanced(self, stage: str, progress: Progress) -> None:
        aims = {name: f" of {count}" for name, count in progress.total.items()}
        self._say(stage, ", ".join(f"{count}{aims.get(name, '')} {name}" for name, count in progress.counts.items()))

    def tries(self, stage: str, what: str) -> None:
        self._running[stage] = time.monotonic()
        self._say(stage, f"tries {what}")

    def ended(self, found: StageResult) -> None:
        self._running.pop(found.stage, None)
        made = pairs(found.counts) or pairs(found.metrics) or Path(found.file).name
        good = f"works, {found.seconds:.0f} s: {made}" if found.seconds else "options fit"
        self._say(found.stage, f"failed: {found.problem.splitlines()[0]}" if found.problem else good)

    def repeat(self) -> None:
        """Say what still runs, when nothing was said for a while."""
        now = time.monotonic()
        # The longer something takes, the less often it is worth a line.
        longest = now - min(self._running.values(), default=now)
        if now - self._said_at >= max(QUIET_S, longest / 5):
            for stage, since in list(self._running.items()):
                self._say(stage, f"still runs, for {now - since:.0f} s")

    def _say(self, stage: str, text: str) -> None:
        self._said_at = time.monotonic()
        print_text(f"{stage:<12} {text}", err=True)


@contextmanager
def told(*, quiet: bool) -> Iterator[stage_trials.TrialObserver]:
    """What the trials tell of themselves, on stderr unless it is to be quiet."""
    if quiet:
        yield stage_trials.TrialObserver()
        return
    output, over = TrialOutput(), Event()

    def look() -> None:
        while not over.wait(1.0):
            output.repeat()

    Thread(target=look, name="trials", daemon=True).start()
    try:
        yield output
    finally:
        over.set()

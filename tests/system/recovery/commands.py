"""Commands that are submitted just after the loss of a voter run on the other nodes."""

from __future__ import annotations

import time
from pathlib import Path

from tests.support.waiting import wait_until
from tests.system.recovery.site import open_site

SUBMIT_AFTER_S = 2.0
#: The limit allows for a busy machine, but not for a wait until the voter is suspect, which takes at least 28 s.
LIMIT_S = 20.0
#: One command for each node, so that a scheduler that still relies on the lost voter gives it one.
ITEMS = ("command-1", "command-2", "command-3", "command-4")


def measure_commands(folder: Path, role: str, fault: str) -> dict[str, float]:
    """Return the seconds from the first submission until all commands run."""
    with open_site(folder, role, cpu_slots=2) as site:
        site.submit_command("earlier-command", "earlier")  # This loads the client before the measurement.
        (earlier,) = wait_until(site.programs.list_held, "a command before the loss", 60.0)
        site.programs.release(earlier)
        wait_until(lambda: site.read_table("work")["earlier"]["status"] == "completed", "its end", 60.0)
        site.assign_leader()
        submit_at_s = time.time() + SUBMIT_AFTER_S
        with site.lose_victim(fault):
            # The delay defines the case: the commands arrive before the voter has missed a heartbeat.
            time.sleep(max(submit_at_s - time.time(), 0))
            for item in ITEMS:
                site.submit_command("command", item)
            remaining_s = submit_at_s + LIMIT_S - time.time()
            wait_until(lambda: len(site.programs.list_held()) == len(ITEMS), "the commands to run", remaining_s)
            starts = site.programs.list_held()
    assert sorted(start.item for start in starts) == list(ITEMS)
    return {"commands": max(start.at_s for start in starts) - submit_at_s}

"""The job of the benchmark `project_packages`, which both systems run: python program.py REPORTS [--import-torch]

The benchmark copies this file into its project, and edits the source by changing `EDIT`.
"""

import importlib
import importlib.util
import json
import sys
import time

EDIT = 0


def report_start(reports_path: str, import_torch: bool) -> None:
    """Append the time at which the job is ready to work to a file. The clock is the same in all processes."""
    if import_torch:
        importlib.import_module("numpy")
        importlib.import_module("torch")
    started_s = time.monotonic()
    torch = importlib.util.find_spec("torch")
    report = {"started_s": started_s, "edit": EDIT, "torch_file": torch.origin if torch else ""}
    with open(reports_path, "a") as reports:  # noqa: PTH123  # Importing pathlib would delay the start.
        reports.write(json.dumps(report) + "\n")


if __name__ == "__main__":
    report_start(sys.argv[1], "--import-torch" in sys.argv)

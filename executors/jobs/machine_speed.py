"""The benchmark behind `{machine_speed}`, with which an evaluation program can scale its time control.

The benchmark sorts lists. That runs in the interpreter's C code, so it depends little on the Python version, and like a
game tree search it is dominated by branches and cache accesses. It measures elapsed time immediately before a job, so
other load on the machine lowers the result.
"""

from __future__ import annotations

import subprocess
import sys

from msgspec.structs import replace

from executors.jobs.templates import MACHINE_SPEED, used_parameter_names
from statemachine.settings.templates import Template

#: Prints the speed of one core. A speed of 1 is 250 sorts per second.
SCRIPT = """
import random, time
generator = random.Random(0)
values = [generator.random() for _ in range(30_000)]
start, sorts = time.perf_counter(), 0
while time.perf_counter() - start < 0.5:
    sorted(values)
    sorts += 1
print(f"{sorts / (time.perf_counter() - start) / 250:.3g}")
"""
TIMEOUT_S = 60.0


def template_needs_speed_benchmark(template: Template) -> bool:
    """Return whether a template uses the placeholder and has no default for it."""
    return MACHINE_SPEED not in template.defaults and MACHINE_SPEED in used_parameter_names(template)


def add_speed_to_template(template: Template, speed: str) -> Template:
    return replace(template, defaults={**template.defaults, MACHINE_SPEED: speed})


def benchmark_local_machine_speed() -> str:
    """Run the benchmark on this machine. Blocking."""
    return subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True).stdout.strip()

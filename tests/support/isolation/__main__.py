"""Run a check that does not use pytest in isolation: `python -m tests.support.isolation MODULE [ARGUMENT ...]`."""

from __future__ import annotations

import runpy
import sys

from tests.support.isolation.environment import isolate_environment, take_port_violations


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    module = sys.argv.pop(1)
    with isolate_environment() as port_log:
        try:
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        finally:
            if violations := take_port_violations(port_log):
                sys.exit(violations)


if __name__ == "__main__":
    main()

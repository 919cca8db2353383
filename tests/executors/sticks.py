"""A game for programs that people play against, as the manual has it."""

from __future__ import annotations

import sys
from pathlib import Path

from statemachine.settings.templates import Template

MANUAL = Path(__file__).parents[2] / "docs/engine.md"


def program(folder: Path) -> Template:
    """The example of the manual, in a file."""
    _, _, rest = MANUAL.read_text().partition("[play]")
    _, _, rest = rest.partition("```python\n")
    path = folder / "sticks.py"
    path.write_text(rest.partition("```")[0])
    return Template(argv=(sys.executable, str(path), "{model}"))

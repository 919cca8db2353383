"""The oracle's own record of the line of training that the operator has chosen for one config."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from statemachine.models.line_storage import MAX_LINES
from tests.simulation.cluster.strengths import Weights


@dataclass(eq=False)
class Line:
    first_model: str
    models: set[str]
    #: Oldest first. The first entry is the state of the first model, and is empty if that model has none.
    states: list[str]
    #: The champions that training did not follow while this line was current.
    other_champions: set[str] = field(default_factory=set)


@dataclass
class ChosenLines:
    weights: Mapping[str, Weights]
    #: The current line, followed by the lines that it has replaced.
    lines: list[Line] = field(default_factory=list)

    @property
    def current(self) -> Line | None:
        return self.lines[0] if self.lines else None

    def find_line(self, model: str) -> Line | None:
        return next((line for line in self.lines if model in line.models | line.other_champions), None)

    def start_line(self, model: str) -> None:
        self.lines = [Line(model, {model}, [self.weights[model].state]), *self.lines][:MAX_LINES]

    def resume_line(self, line: Line) -> None:
        self.lines.remove(line)
        self.lines.insert(0, line)

    def iter_states(self) -> Iterator[str]:
        """Yield the states from which training may continue, best first."""
        for line in self.lines[:1]:
            yield from filter(None, reversed(line.states))

    def abandon_descendants(self, replaced: str, champion: str) -> None:
        """Remove the models that owe their weights to a replaced champion, unless they owe them to the new one too."""
        kept_models = {self.lines[0].first_model, *self._iter_ancestry(champion)}
        for model in self.lines[0].models - kept_models:
            ancestors = (ancestor for ancestor in self._iter_ancestry(model) if ancestor in (replaced, champion))
            if next(ancestors, "") == replaced:
                self.lines[0].models.remove(model)

    def abandon_collapsed_models(self, collapsed: str, suspects: set[str]) -> None:
        line = self.lines[0]
        descendants = {model for model in line.models if collapsed in self._iter_ancestry(model)}
        line.models -= (descendants | suspects) - {line.first_model}

    def _iter_ancestry(self, model: str) -> Iterator[str]:
        while model:
            yield model
            model = self.weights[model].parent

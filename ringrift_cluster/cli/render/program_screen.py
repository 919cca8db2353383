"""Interprets a program's output as a terminal does, so that a redrawn progress bar becomes one line.

No escape sequence of the program reaches the user's terminal. Colours are parsed and encoded again, cursor movements
act on the program's own last rows, and all other sequences are dropped.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from itertools import groupby

from ringrift_cluster.cli.render.format import escape_control_characters
from ringrift_cluster.cli.render.styles import Styled

#: The number of rows that nested progress bars can redraw.
MAX_OPEN_ROWS = 6
#: A longer line is broken, which bounds the memory that one line takes.
MAX_ROW_CHARS = 100_000

#: The characters that are interpreted, besides the line break.
_CONTROLS = "\x1b\r\x07\x08"
_STRING_START = r"\x1b[]PX^_][^\x07\x1b\n]{0,4096}"
_TOKEN = re.compile(
    rf"(?P<text>[^\n{_CONTROLS}]+)"
    r"|\x1b\[(?P<values>[0-?]{0,64})[ -/]{0,4}(?P<command>[@-~])"
    rf"|{_STRING_START}(?:\x07|\x1b\\)"  # Window titles, hyperlink targets and clipboard requests.
    r"|\x1b[ -/]{0,4}[0-~]"
    r"|.",
    re.DOTALL,
)
_UNFINISHED_SEQUENCE = re.compile(rf"(?:{_STRING_START}\x1b?|\x1b(?:\[[0-?]{{0,64}})?[ -/]{{0,4}})\Z")
#: One SGR attribute. An indexed or RGB colour spans several parameters.
_ATTRIBUTE = re.compile(r"[345]8;5;\d+|[345]8;2;\d+;\d+;\d+|[^;]+|(?<![^;])(?![^;])")
#: The attributes that are kept, each with the parameter that resets it. Blinking and hidden text are not kept.
_KEPT_ATTRIBUTES = {
    "22": re.compile("[12]"),
    "23": re.compile("3"),
    "24": re.compile("4"),
    "27": re.compile("7"),
    "39": re.compile(r"[39][0-7]|38[;:][25][0-9;:]+"),
    "49": re.compile(r"(?:4|10)[0-7]|48[;:][25][0-9;:]+"),
}


@dataclass
class _Row:
    characters: list[str] = field(default_factory=list)
    #: The SGR parameters of each character.
    styles: list[str] = field(default_factory=list)
    #: Whether text was written after a carriage return, which marks the row as a progress bar.
    is_redrawn: bool = False

    def write(self, column: int, text: str, style: str) -> None:
        padding = max(column - len(self.characters), 0)
        self.characters += " " * padding
        self.styles += [""] * padding
        self.characters[column : column + len(text)] = text
        self.styles[column : column + len(text)] = [style] * len(text)

    def erase_from(self, column: int) -> None:
        del self.characters[column:], self.styles[column:]

    def render(self) -> str:
        text = "".join(self.characters)
        if self.is_redrawn:
            text = text.rstrip(" ")  # Progress bars erase their previous state with spaces.
        if not any(self.styles):
            return escape_control_characters(text, "\t")
        parts, start = [], 0
        for style, run in groupby(self.styles):
            end = start + len(list(run))
            parts.append((text[start:end], style))
            start = end
        return escape_control_characters(Styled(*parts), "\t")


class ProgramScreen:
    """The rows that a program can still change. The result does not depend on how the output is split into chunks."""

    def __init__(self) -> None:
        self._rows = [_Row()]
        self._row_index = self._column = 0
        self._has_returned = False
        self._attributes: dict[str, str] = {}
        self._style = ""
        self._unfinished_sequence = ""
        self._final_lines: list[str] = []

    def feed(self, text: str) -> list[str]:
        """Interpret more output, and return the lines that can no longer change."""
        text = self._unfinished_sequence + text
        unfinished = _UNFINISHED_SEQUENCE.search(text) if "\x1b" in text else None
        self._unfinished_sequence = unfinished[0] if unfinished else ""
        text = text.removesuffix(self._unfinished_sequence)
        position = 0
        while token := _TOKEN.match(text, position):
            position = token.end()
            if token["text"]:
                self._write_text(token["text"])
            elif token["command"]:
                self._apply_command(token["command"], token["values"])
            elif token[0] == "\n":
                self._move_to_next_row()
                position = self._pass_plain_lines(text, position)
            elif token[0] == "\r":
                self._column, self._has_returned = 0, True
            elif token[0] == "\b":
                self._column = max(self._column - 1, 0)
        lines, self._final_lines = self._final_lines, []
        return lines

    def render_open_lines(self) -> list[str]:
        """Return the lines that can still change, such as a progress bar or a line without its line break."""
        lines = [row.render() for row in self._rows]
        while lines and not lines[-1]:
            lines.pop()
        return lines

    def _pass_plain_lines(self, text: str, start: int) -> int:
        """After a line break, finalize the whole lines that need no interpretation. Return the position after them."""
        if self._style or self._rows != [_Row()]:
            return start
        end = min(start + MAX_ROW_CHARS, len(text))
        for control in _CONTROLS:
            if (position := text.find(control, start, end)) >= 0:
                end = position
        if (end := text.rfind("\n", start, end)) < 0:
            return start
        lines = text[start:end].split("\n")
        is_printable = all(map(str.isprintable, lines))
        self._final_lines += lines if is_printable else [escape_control_characters(line, "\t") for line in lines]
        return end + 1

    def _write_text(self, text: str) -> None:
        while text:
            if self._column >= MAX_ROW_CHARS:
                self._move_to_next_row()
            space = MAX_ROW_CHARS - self._column
            part, text = text[:space], text[space:]
            row = self._rows[self._row_index]
            row.write(self._column, part, self._style)
            row.is_redrawn |= self._has_returned
            self._column += len(part)

    def _move_to_next_row(self) -> None:
        previous_row = self._rows[self._row_index]
        self._row_index += 1
        self._column, self._has_returned = 0, False
        if self._row_index < len(self._rows):
            return
        # Nested progress bars move up again, so their rows stay open until an ordinary line follows.
        may_move_up = previous_row.is_redrawn or (len(self._rows) > 1 and not previous_row.characters)
        final_count = max(len(self._rows) + 1 - MAX_OPEN_ROWS, 0) if may_move_up else len(self._rows)
        self._final_lines += [row.render() for row in self._rows[:final_count]]
        self._rows = [*self._rows[final_count:], _Row()]
        self._row_index -= final_count

    def _apply_command(self, command: str, values: str) -> None:
        if command == "m":
            self._apply_attributes(values)
            return
        number = int(values) if values.isdecimal() else 0
        row = self._rows[self._row_index]
        if command == "K" and number == 1:
            row.write(0, " " * self._column, "")
        elif command == "K":
            row.erase_from(0 if number else self._column)
        elif command in "AF":
            self._row_index = max(self._row_index - max(number, 1), 0)
        elif command == "D":
            self._column = max(self._column - max(number, 1), 0)
        if command == "F" or (command == "G" and number <= 1):
            self._column, self._has_returned = 0, True

    def _apply_attributes(self, values: str) -> None:
        for parameters in _ATTRIBUTE.findall(values):
            attribute = parameters.lstrip("0")
            if not attribute:
                self._attributes.clear()
            self._attributes.pop(attribute, None)
            for reset, pattern in _KEPT_ATTRIBUTES.items():
                if pattern.fullmatch(attribute):
                    self._attributes[reset] = attribute
        self._style = ";".join(self._attributes.values())

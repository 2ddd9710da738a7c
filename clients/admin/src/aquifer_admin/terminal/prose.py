"""Wraps sentences, but not the commands in them: a pasted line break would run half a command."""

import re
from dataclasses import dataclass
from typing import Final

from aquifer_core.text.escaping import escaped
from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.text import Text

COMMAND_START: Final = "`aquifer"
_WORD: Final = re.compile(rf"(?:{COMMAND_START}[^`]*`|\S)+")


@dataclass(frozen=True, slots=True)
class Prose:
    """A Rich renderable. Print it with `crop=False`, because a long command exceeds the width."""

    text: str
    style: str = ""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        text = escaped(self.text)
        if COMMAND_START not in text:
            yield Text(text, self.style)
            return
        for line in wrapped(text, options.max_width):
            yield Text(line, self.style, overflow="ignore", no_wrap=True)


def wrapped(text: str, width: int) -> list[str]:
    """The lines of a text. A word or command that exceeds the width has a line of its own."""
    lines: list[str] = []
    for word in _WORD.findall(text):
        if lines and cell_len(f"{lines[-1]} {word}") <= width:
            lines[-1] += f" {word}"
        else:
            lines.append(word)
    return lines

"""A console on which text stays text."""

from collections.abc import Iterable
from typing import Any

from aquifer_core.text.escaping import escaped, escaped_lines
from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.text import Text


class EscapingConsole(Console):
    """Shows unprintable characters as escapes, in whatever it prints. A string takes one line."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Escapes before a string is measured, so that tables stay aligned."""
        options["emoji"] = False
        return super().render_str(escaped(text), **options)

    def render(
        self, renderable: RenderableType, options: ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        """Escapes a `Text` that was built from raw text."""
        if isinstance(renderable, Text) and not renderable.plain.isprintable():
            renderable = renderable.copy()
            renderable.plain = escaped_lines(renderable.plain)
        return super().render(renderable, options)

    def out_lines(self, text: str) -> None:
        """Prints the lines of a text without markup or wrapping."""
        for line in text.split("\n"):
            self.out(line, highlight=False)

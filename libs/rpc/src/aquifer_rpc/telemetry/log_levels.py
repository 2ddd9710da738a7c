"""The levels of this process's loggers, which can change while it runs."""

import logging
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

ROOT: Final = "root"

# At INFO these loggers duplicate our own lines or print debugging detail.
_NOISY: Final = ("grpc", "opentelemetry", "urllib3", "sqlalchemy", "alembic", "asyncio")
LIBRARY_FLOOR: Final = logging.INFO
"""Below this level, libraries print requests with their credentials and records."""
_AUDIT: Final = "aquifer_rpc.auth.audit"
"""The audit logger has no level, because it always writes."""


@dataclass(slots=True)
class Threshold:
    """The level in force for one logger. A hot path may keep it, and read it before it builds a line."""

    level: int


class LogLevels:
    """The level of each logger, as a number of the `logging` module.

    A logger without a level of its own has that of its nearest parent, or of `ROOT`.

    The loggers of libraries are not listed here. They follow `ROOT`, but never go below
    `LIBRARY_FLOOR`.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._own_levels = {ROOT: logging.INFO}
        self._thresholds: dict[str, Threshold] = {}
        self._governs_libraries = False

    def start_at(self, level: int) -> None:
        """Gives every logger the configured level, and takes charge of the libraries' levels."""
        with self._lock:
            self._own_levels = {}
            self._governs_libraries = True
            self.change(ROOT, level)

    def threshold(self, name: str) -> Threshold:
        """The threshold of a logger, which follows every later change."""
        with self._lock:
            return self._thresholds.setdefault(name, Threshold(self._level_of(name)))

    def current(self) -> dict[str, int]:
        """Returns the levels of `ROOT`, of each loaded module that logs, and of their packages, by name."""
        # structlog creates a module's logger only for its first line, so `_thresholds` lacks the
        # modules that have not logged yet.
        modules = [
            name
            for name, module in sys.modules.copy().items()
            if name.startswith("aquifer_") and name != _AUDIT and hasattr(module, "logger")
        ]
        with self._lock:
            names: set[str] = set()
            for logger_name in (ROOT, *modules, *self._thresholds):
                names.update(_path(logger_name))  # The logger and its parent packages.
            return {name: self._level_of(name) for name in sorted(names)}

    def change(self, name: str, level: int | None) -> None:
        """Sets a logger's own level, and updates all thresholds and the libraries' levels.

        None makes the logger inherit its level again. `ROOT` always keeps a level.
        """
        with self._lock:
            if level is not None:
                self._own_levels[name] = level
            elif name != ROOT:
                self._own_levels.pop(name, None)
            for logger_name, threshold in self._thresholds.copy().items():
                threshold.level = self._level_of(logger_name)
            if self._governs_libraries:
                logging.getLogger().setLevel(max(self._own_levels[ROOT], LIBRARY_FLOOR))
                for noisy in _NOISY:
                    logging.getLogger(noisy).setLevel(max(self._own_levels[ROOT], logging.WARNING))

    def _level_of(self, name: str) -> int:
        levels = (
            self._own_levels[ancestor] for ancestor in _path(name) if ancestor in self._own_levels
        )
        return next(levels, self._own_levels[ROOT])


def _path(name: str) -> Iterator[str]:
    """A name and its parents, nearest first."""
    while name:
        yield name
        name = name.rpartition(".")[0]


LOG_LEVELS: Final = LogLevels()
"""Filters the log once `configure_logging` has run."""

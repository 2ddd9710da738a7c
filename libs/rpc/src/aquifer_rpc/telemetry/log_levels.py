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
    """The level of each logger, as a number of `logging`.

    A logger without its own has that of its nearest parent, or of `ROOT`.

    Libraries have no loggers here. They follow `ROOT`, but never below `LIBRARY_FLOOR`.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._own = {ROOT: logging.INFO}
        self._thresholds: dict[str, Threshold] = {}
        self._governs_libraries = False

    def start_at(self, level: int) -> None:
        """Gives every logger the configured level, and takes charge of the libraries' levels."""
        with self._lock:
            self._own = {}
            self._governs_libraries = True
            self.change(ROOT, level)

    def threshold(self, name: str) -> Threshold:
        """The threshold of a logger, which follows every later change."""
        with self._lock:
            return self._thresholds.setdefault(name, Threshold(self._level_of(name)))

    def current(self) -> dict[str, int]:
        """The level of `ROOT`, of each loaded module that logs, and of their packages, by name."""
        # structlog creates a module's logger only for its first line.
        modules = [
            name
            for name, module in sys.modules.copy().items()
            if name.startswith("aquifer_") and name != _AUDIT and hasattr(module, "logger")
        ]
        with self._lock:
            names = {
                ancestor for name in (ROOT, *modules, *self._thresholds) for ancestor in _path(name)
            }
            return {name: self._level_of(name) for name in sorted(names)}

    def change(self, name: str, level: int | None) -> None:
        """Sets a logger's own level. None removes it, except from `ROOT`, which always has one."""
        with self._lock:
            if level is not None:
                self._own[name] = level
            elif name != ROOT:
                self._own.pop(name, None)
            for logger_name, threshold in self._thresholds.copy().items():
                threshold.level = self._level_of(logger_name)
            if self._governs_libraries:
                logging.getLogger().setLevel(max(self._own[ROOT], LIBRARY_FLOOR))
                for noisy in _NOISY:
                    logging.getLogger(noisy).setLevel(max(self._own[ROOT], logging.WARNING))

    def _level_of(self, name: str) -> int:
        levels = (self._own[ancestor] for ancestor in _path(name) if ancestor in self._own)
        return next(levels, self._own[ROOT])


def _path(name: str) -> Iterator[str]:
    """A name and its parents, nearest first."""
    while name:
        yield name
        name = name.rpartition(".")[0]


LOG_LEVELS: Final = LogLevels()
"""Filters the log once `configure_logging` has run."""

"""Configures structured logging to standard error."""

import asyncio
import logging
import sys
import threading
from functools import partial
from typing import Any, Final, TextIO, cast

import structlog
from opentelemetry import trace

from aquifer_rpc.settings import LogSettings
from aquifer_rpc.telemetry.log_levels import LIBRARY_FLOOR, LOG_LEVELS, ROOT
from aquifer_rpc.telemetry.log_limit import FailureLogLimit, LibraryLogLimit
from aquifer_rpc.telemetry.log_rendering import renderers
from aquifer_rpc.telemetry.log_stream import LogStream

logger = structlog.get_logger(__name__)

_GRPC_CORE: Final = "grpc._cython.cygrpc"
_LEVEL_OF_METHOD: Final = {
    name.lower(): level for name, level in logging.getLevelNamesMapping().items()
}


class _Output(structlog.WriteLogger):
    """Writes the lines of one named logger."""

    def __init__(self, file: TextIO, name: str = ROOT) -> None:
        super().__init__(file)
        self.threshold = LOG_LEVELS.threshold(name)


class _FilteringLogger(structlog.make_filtering_bound_logger(logging.NOTSET)):  # type: ignore[misc]
    """Drops a line below its logger's current level, before any processor runs."""

    def get_effective_level(self) -> int:
        level: int = self._logger.threshold.level
        return level

    def is_enabled_for(self, level: int) -> bool:
        return level >= self.get_effective_level()

    def _proxy_to_logger(self, method_name: str, event: str | None = None, **fields: Any) -> Any:
        if _LEVEL_OF_METHOD[method_name] < self._logger.threshold.level:
            return None
        return super()._proxy_to_logger(method_name, event, **fields)


def configure_logging(
    settings: LogSettings, service_name: str = "", *, worker: int | None = None
) -> None:
    """Configures logging for the process, including libraries. Call it before anything is logged.

    A forked worker may call it again with its number as `worker`, which is then added to every
    line.
    """
    level = getattr(logging, settings.level.value.upper())
    LOG_LEVELS.start_at(level)
    common_processors: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        add_trace_context,
    ]
    if service_name:
        common_processors.append(_adder_of("service", service_name))
    if worker is not None:
        common_processors.append(_adder_of("worker", worker))
    rendering = renderers(settings.format, colors=bool(sys.stderr and sys.stderr.isatty()))
    _configure_own_lines([*common_processors, *rendering])
    _configure_library_lines(common_processors, rendering, level)
    _log_uncaught()


def _configure_own_lines(processors: list[structlog.typing.Processor]) -> None:
    """Makes structlog write Aquifer's own lines straight to the stream, and limit repeated failures.

    These lines bypass the `logging` module, which would cost more than all the rest of writing a
    line.
    """
    stream = LogStream(sys.stderr or sys.stdout, lambda lines: _lines_lost(processors, lines))
    structlog.configure(
        processors=[_unless_debugging(FailureLogLimit()), *processors],
        wrapper_class=_FilteringLogger,
        logger_factory=partial(_Output, cast(TextIO, stream)),
        cache_logger_on_first_use=True,
    )


def _configure_library_lines(
    common_processors: list[structlog.typing.Processor],
    rendering: list[structlog.typing.Processor],
    level: int,
) -> None:
    """Makes the `logging` module write libraries' lines in the same format as Aquifer's own.

    Repeated warnings and errors are limited, unless the configured `level` is debug.
    """
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=[*common_processors, structlog.stdlib.ExtraAdder()],
        processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *rendering],
    )
    handler = logging.StreamHandler(sys.stderr)
    # A library may lower its own logger's level, which the root logger's does not restrict.
    handler.setLevel(LIBRARY_FLOOR)
    handler.setFormatter(formatter)
    if level != logging.DEBUG:
        handler.addFilter(LibraryLogLimit())
    logging.getLogger().handlers[:] = [handler]
    logging.getLogger(_GRPC_CORE).addFilter(_is_news)


def add_trace_context(
    _logger: Any, _method: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    """A structlog processor: trace and span id of the current span."""
    context = trace.get_current_span().get_span_context()
    if context.is_valid:
        event.setdefault("trace_id", trace.format_trace_id(context.trace_id))
        event.setdefault("span_id", trace.format_span_id(context.span_id))
    return event


def _unless_debugging(limit: FailureLogLimit) -> structlog.typing.Processor:
    def apply(output: _Output, method: str, event: structlog.typing.EventDict) -> Any:
        return event if output.threshold.level <= logging.DEBUG else limit(output, method, event)

    return apply


def _is_news(record: logging.LogRecord) -> bool:
    """Whether to keep a gRPC log record. A failure to respond to a disconnected client is dropped.

    The RPC has its own log line.
    """
    return not str(record.msg).startswith("ExecuteBatchError raised in core")


def log_unhandled(loop: asyncio.AbstractEventLoop) -> None:
    """Logs the event loop's unhandled exceptions as structured events."""

    def handle(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        logger.error(
            "unhandled_in_event_loop",
            message=context.get("message"),
            exc_info=context.get("exception"),
        )

    loop.set_exception_handler(handle)


def log_failure(event: str, error: BaseException, service_name: str) -> None:
    """Logs the exception that ends a process, even before its settings have been read.

    Unconfigured, structlog would print the local variables of every frame, with their secrets.
    """
    if not structlog.is_configured():
        configure_logging(LogSettings(), service_name)
    logger.critical(event, exc_info=error)


def _log_uncaught() -> None:
    """Sends warnings and uncaught exceptions to the log. Python would write them to stderr unescaped."""
    logging.captureWarnings(capture=True)
    sys.excepthook = lambda *exc_info: logger.critical("uncaught_exception", exc_info=exc_info)

    def in_thread(uncaught: threading.ExceptHookArgs) -> None:
        if uncaught.exc_type is not SystemExit:
            logger.error("uncaught_in_thread", exc_info=uncaught.exc_value)

    threading.excepthook = in_thread


def _lines_lost(processors: list[structlog.typing.Processor], lines: int) -> str:
    event: Any = {"event": "log_lines_lost", "lines": lines}
    for processor in processors:
        event = processor(None, "warning", event)
    return str(event)


def _adder_of(key: str, value: str | int) -> structlog.typing.Processor:
    def add(_logger: Any, _method: str, event: structlog.typing.EventDict) -> Any:
        event.setdefault(key, value)
        return event

    return add

"""Writes records to standard output, as lines of text or JSON."""

import asyncio
import base64
import fcntl
import json
import os
import select
import stat
import sys
import termios
from collections.abc import Iterable
from dataclasses import dataclass
from operator import methodcaller
from typing import Final

from aquifer_core.text.escaping import escaped
from confluent_kafka import TIMESTAMP_NOT_AVAILABLE, Message

from aquifer_admin.output.documents import Document
from aquifer_admin.output.errors import OutputError
from aquifer_admin.output.values import as_time
from aquifer_admin.services.blocking import in_thread

_POLL_S: Final = 0.002
_MAX_POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordFormat:
    """What a line shows besides the value.

    Attributes:
        key_separator: None omits the key.
        offsets: start with the partition, offset and time.
    """

    as_json: bool = False
    key_separator: bytes | None = None
    offsets: bool = False


class RecordPrinter:
    """Writes bytes unchanged to a file or pipe, and with escapes to a terminal.

    Attributes:
        is_file: the output is a file, so a progress bar cannot mix with it.
    """

    def __init__(self, layout: RecordFormat) -> None:
        if sys.stdout is None:
            raise OutputError("standard output is closed")
        self._layout = layout
        self._descriptor = sys.stdout.fileno()
        self._is_terminal = os.isatty(self._descriptor)
        self._encoding = sys.stdout.encoding
        mode = os.fstat(self._descriptor).st_mode
        self.is_file = not (self._is_terminal or stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode))
        self._is_pipe = stat.S_ISFIFO(mode)
        # With an empty event mask, the poll reports only errors and a reader that has gone.
        self._hang_up = select.poll()
        self._hang_up.register(self._descriptor, 0)

    async def write(self, records: Iterable[Message]) -> None:
        """Returns once the records are written.

        Raises:
            BrokenPipeError: the reader has gone, even if there are no records.
            OutputError: the write failed.
        """
        if data := b"".join(map(self._line, records)):
            # In a thread, so that an interrupt need not wait for a reader such as a pager.
            await in_thread(self._write, memoryview(data))
        elif not self.is_file and self._hang_up.poll(0):
            raise BrokenPipeError

    @property
    def is_read(self) -> bool:
        """Whether no output waits in a pipe."""
        return not (
            self._is_pipe and any(fcntl.ioctl(self._descriptor, termios.FIONREAD, bytes(4)))
        )

    async def until_read(self) -> None:
        """Waits until the reader of a pipe has taken all output.

        Raises:
            BrokenPipeError: the reader has gone without doing so.
        """
        pause_s = _POLL_S
        while True:
            # The hang-up is checked before the pipe's content. In the other order, a reader that
            # takes the rest and exits between the checks would look like a broken pipe.
            is_gone = bool(self._hang_up.poll(0))
            if self.is_read:
                return
            if is_gone:
                raise BrokenPipeError
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _MAX_POLL_S)

    def _write(self, data: memoryview) -> None:
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:
                select.select([], [self._descriptor], [])
            except BrokenPipeError:
                raise
            except OSError as error:
                raise OutputError(f"standard output: {error.strerror}") from error

    def _line(self, record: Message) -> bytes:
        """Returns a record's output line, as JSON or as text. Text for a terminal is escaped."""
        layout = self._layout
        if layout.as_json:
            return json.dumps(_document(record)).encode() + b"\n"
        line = record.value() or b""
        if layout.key_separator is not None:
            line = (record.key() or b"") + layout.key_separator + line
        if layout.offsets:
            prefix = f"{record.partition()}\t{record.offset()}\t{as_time(_timestamp_ms(record))}\t"
            line = prefix.encode() + line
        if self._is_terminal:
            parts = line.decode(errors="backslashreplace").split("\t")
            line = "\t".join(map(escaped, parts)).encode(self._encoding, "backslashreplace")
        return line + b"\n"


def _document(record: Message) -> Document:
    return {
        "topic": record.topic(),
        "partition": record.partition(),
        "offset": record.offset(),
        "timestamp_ms": _timestamp_ms(record),
        **_field("key", record.key()),
        **_field("value", record.value()),
        **_headers(record),
    }


def _headers(record: Message) -> Document:
    """Returns the JSON fields for a record's headers, or an error field if a name is not UTF-8."""
    try:
        # For a name that is not UTF-8 the client returns a broken list and leaves an exception set.
        # Python's optimised method call misses that, and the process crashes; `methodcaller` checks.
        headers = methodcaller("headers")(record) or []
    except SystemError, UnicodeDecodeError:
        return {"headers": None, "headers_error": "a header's name is not UTF-8"}
    return {"headers": [{"key": key, **_field("value", value)} for key, value in headers]}


def _field(name: str, data: bytes | None) -> Document:
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError as error:
        return {name: base64.b64encode(error.object).decode(), f"{name}_encoding": "base64"}


def _timestamp_ms(record: Message) -> int | None:
    kind, timestamp_ms = record.timestamp()
    return None if kind == TIMESTAMP_NOT_AVAILABLE or timestamp_ms < 0 else timestamp_ms

"""`aquifer produce`: one record for each line of a file or standard input."""

import asyncio
import codecs
import io
import os
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Annotated, Final

import typer
from aquifer_core.errors import AquiferError, InvalidRequestError
from aquifer_core.text.amounts import as_bytes
from aquifer_core.text.escaping import shortened

from aquifer_admin.kafka.cluster import connect
from aquifer_admin.kafka.failures import extended
from aquifer_admin.kafka.lines import RAW, UTF_8, LineFormat, LineParser
from aquifer_admin.kafka.producing import DEFAULT_BATCH_BYTES, Sender
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.output.documents import Document
from aquifer_admin.services.blocking import in_thread
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal import kafka_options
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.columns import PARTITION
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.errors import print_error
from aquifer_admin.terminal.render import Column, Report, progress_by_bytes, stacked, table

_CHUNK_BYTES: Final = 256 << 10
_CHECK_S: Final = 0.2
_PARTITION: Final = (
    PARTITION,
    Column(key="records", header="RECORDS", justify="right"),
    Column(key="first_offset", header="FIRST OFFSET", justify="right"),
    Column(key="last_offset", header="LAST OFFSET", justify="right"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Input:
    """An open file or pipe.

    Attributes:
        size_bytes: None unless it is a file, which can be read twice.
    """

    name: str
    descriptor: int
    size_bytes: int | None

    async def read(self, meanwhile: Callable[[], None]) -> bytes:
        """Returns the next bytes as soon as there are any, or no bytes at the end of the input.

        While it waits, it calls `meanwhile` periodically, which may raise to end the wait.
        """
        reading = asyncio.create_task(in_thread(os.read, self.descriptor, _CHUNK_BYTES))
        try:
            while not reading.done():
                await asyncio.wait([reading], timeout=_CHECK_S)
                meanwhile()
            return reading.result()
        finally:
            reading.cancel()


app = typer.Typer()


@command(app, "produce")
async def produce(
    session: Session,
    topic: kafka_options.TopicArgument,
    file: Annotated[
        str, typer.Argument(metavar="[FILE]", help="Default: standard input.", show_default=False)
    ] = "-",
    *,
    key: Annotated[str | None, typer.Option(help="The key of every record.")] = None,
    key_separator: Annotated[
        str | None,
        typer.Option(help=r"Each line starts with a key and this text, such as : or \t."),
    ] = None,
    tombstones: Annotated[
        bool, typer.Option("--tombstones", help="Send an empty value as null.")
    ] = False,
    header: Annotated[
        list[str] | None,
        typer.Option(metavar="KEY=VALUE", help="A header of every record; repeatable."),
    ] = None,
    partition: Annotated[
        int | None, typer.Option(min=0, max=MAX_INT32, help="Default: chosen by the key.")
    ] = None,
    encoding: Annotated[
        str | None,
        typer.Option(
            metavar="NAME",
            help=f"Such as cp1252 or utf-16, or {RAW} to keep the bytes. Default: UTF-8.",
        ),
    ] = None,
    bootstrap: kafka_options.BootstrapOption = None,
    command_config: kafka_options.ConfigOption = None,
    kafka_property: kafka_options.PropertyOption = None,
) -> Report:
    """Write one record for each line of a file or standard input. Text is stored as UTF-8.

    A file is checked first, so a bad line produces nothing.
    """
    kafka_options.at_most_one({"--key": key, "--key-separator": key_separator})
    line_format = LineFormat(
        encoding=_encoding(encoding),
        key=None if key is None else key.encode(),
        key_separator=kafka_options.separator_bytes(key_separator),
        tombstones=tombstones,
    )
    headers = [_header(text) for text in header or ()]
    settings = ClientSettings.read(bootstrap, command_config, kafka_property)
    with await _open(file) as stream:
        source = _input("standard input" if file == "-" else file, stream.fileno())
        async with connect(session, settings) as cluster:
            # This raises if the topic or the partition does not exist.
            (await cluster.topic(topic)).partitions(None if partition is None else [partition])
            configs = await cluster.topic_configs(topic, "max.message.bytes", "cleanup.policy")
        has_keys = key is not None or key_separator is not None
        if "compact" in configs.get("cleanup.policy", "") and not has_keys:
            raise InvalidRequestError(
                f"topic {topic!r} is compacted, so its records need keys; add --key-separator or --key"
            )
        sender = Sender(
            cluster,
            settings.tuning,
            topic=topic,
            batch_bytes=int(configs.get("max.message.bytes", DEFAULT_BATCH_BYTES)),
            partition=partition,
            headers=headers,
        )
        skipped = await _produce_with_summary(source, line_format, sender)
    return _report(topic, sender, skipped)


async def _produce_with_summary(source: _Input, layout: LineFormat, sender: Sender) -> int:
    """Produces the input, and returns the number of empty lines that were skipped.

    After a failure or an interrupt, the message says which records are stored. An interrupt drops
    the queued records, and waits a second for those in flight.
    """
    try:
        try:
            return await _produce(source, layout, sender)
        except AquiferError as error:
            await sender.drain()
            raise extended(error, sender.account()) from error
    except asyncio.CancelledError:
        sender.discard_queued()
        try:
            async with asyncio.timeout(1):
                await sender.drain()
        except TimeoutError:
            pass
        finally:
            print_error(f"interrupted; {sender.account()}")
        raise


async def _produce(source: _Input, layout: LineFormat, sender: Sender) -> int:
    """Sends each line of `source` as a record, and returns the number of empty lines skipped.

    A regular file is read twice. The first pass only parses it, so that nothing is sent if a line
    is bad.
    """
    is_terminal = os.isatty(source.descriptor)
    if is_terminal:
        print("Type one record per line; Ctrl-D ends.", file=sys.stderr)
    with progress_by_bytes() as progress, _input_errors(source.name):
        if is_terminal:
            progress.stop()
        is_regular_file = source.size_bytes is not None
        passes = (True, False) if is_regular_file else (False,)
        for is_checking_pass in passes:
            bar = progress.add_task(
                "checking" if is_checking_pass else "producing", total=source.size_bytes
            )
            parser = LineParser(layout, sender.max_bytes)
            read_bytes, data = 0, None
            # The empty read at the end is parsed too, which ends a last line without a newline.
            while data != b"":
                data = await source.read(sender.check)
                for line in parser.feed(data):
                    if not is_checking_pass:
                        await sender.send(line)
                read_bytes += len(data)
                progress.update(bar, completed=read_bytes)
            if is_checking_pass:
                # Go back to where this pass began, which need not be 0 for standard input.
                os.lseek(source.descriptor, -read_bytes, os.SEEK_CUR)
                progress.remove_task(bar)
        await sender.drain()
        sender.check()  # Raises if a record has failed.
    return parser.skipped


@contextmanager
def _input_errors(name: str) -> Iterator[None]:
    """Turns a read error or a bad line into an `InvalidRequestError` that names the input."""
    try:
        yield
    except OSError as error:
        raise InvalidRequestError(f"{shortened(name)}: {error.strerror}") from error
    except ValueError as error:
        raise InvalidRequestError(f"{shortened(name)}: {error}") from error


async def _open(file: str) -> io.FileIO:
    if file == "-" and sys.stdin is None:
        raise InvalidRequestError("standard input is closed; name a file")
    with _input_errors(file):
        # Opening a named pipe waits for its writer.
        return await in_thread(io.FileIO, 0 if file == "-" else file, closefd=file != "-")


def _input(name: str, descriptor: int) -> _Input:
    status = os.fstat(descriptor)
    size_bytes = status.st_size if stat.S_ISREG(status.st_mode) else None
    return _Input(name=name, descriptor=descriptor, size_bytes=size_bytes)


def _encoding(name: str | None) -> str:
    """Returns the canonical name for the value of `--encoding`; `RAW` keeps the bytes unchanged."""
    if name is None:
        return UTF_8
    if name.lower() in (RAW, "binary"):
        return RAW
    try:
        # Unlike `codecs.lookup`, this also refuses codecs that are not for text, such as `hex`.
        "text".encode(name)
    except LookupError, ValueError:
        raise typer.BadParameter(
            f"unknown encoding {shortened(name)!r}; use a name such as cp1252 or shift_jis, or {RAW}",
            param_hint="--encoding",
        ) from None
    return codecs.lookup(name).name


def _header(text: str) -> tuple[str, bytes]:
    name, separator, value = text.partition("=")
    if not name or not separator:
        raise typer.BadParameter(
            f"expected KEY=VALUE, got {shortened(text)!r}", param_hint="--header"
        )
    return name, value.encode()


def _report(topic: str, sender: Sender, skipped: int) -> Report:
    rows: list[Document] = [
        {
            "partition": number,
            "records": stored.records,
            "first_offset": stored.first_offset,
            "last_offset": stored.last_offset,
        }
        for number, stored in sorted(sender.stored.items())
    ]
    document: Document = {
        "topic": topic,
        "records": sender.records,
        "size_bytes": sender.size_bytes,
        "skipped_empty_lines": skipped,
        "partitions": rows,
    }
    plural = "" if sender.records == 1 else "s"
    summary = (
        f"Produced {sender.records:,} record{plural} ({as_bytes(sender.size_bytes)}) to {topic}."
    )
    if skipped:
        summary += f" Empty lines skipped: {skipped:,}."
    parts = [table("Partitions", _PARTITION, rows)] if rows else []
    return Report(document=document, body=stacked(summary, *parts))

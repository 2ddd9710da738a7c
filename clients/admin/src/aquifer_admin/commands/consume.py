"""`aquifer consume`: prints the records of a topic."""

from contextlib import suppress
from typing import Annotated

import typer
from aquifer_client.kafka.reads import LATEST
from aquifer_core.errors import AquiferError
from aquifer_core.text.escaping import shortened

from aquifer_admin.kafka.cluster import connect
from aquifer_admin.kafka.commits import Commits, idle_group
from aquifer_admin.kafka.consuming import Reader, Start, find_ranges
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal import kafka_options
from aquifer_admin.terminal.bounds import MAX_INT32, MAX_INT64
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.errors import print_error
from aquifer_admin.terminal.moments import moment_ms
from aquifer_admin.terminal.records import RecordFormat, RecordPrinter
from aquifer_admin.terminal.render import Report, progress_by_count

app = typer.Typer()


@command(app, "consume")
async def consume(
    session: Session,
    context: typer.Context,
    topic: kafka_options.TopicArgument,
    *,
    partition: Annotated[
        list[int] | None, typer.Option(min=0, max=MAX_INT32, help="Repeatable. Default: all.")
    ] = None,
    from_beginning: Annotated[
        bool, typer.Option("--from-beginning", help="Start at the log start; the default.")
    ] = False,
    offset: Annotated[
        str | None,
        typer.Option(
            metavar="N|-N|earliest|latest",
            help="Start here in each partition; -N is N before the end.",
        ),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="Start at a time: 2027-03-01T12:00:00Z, or 2h ago."),
    ] = None,
    group: Annotated[
        str | None, typer.Option(help="Resume at this group's offsets, and commit what is printed.")
    ] = None,
    count: Annotated[
        int | None, typer.Option("--count", "-n", min=0, help="End after this many records.")
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Wait for new records at the log end.")
    ] = False,
    uncommitted: Annotated[
        bool, typer.Option("--uncommitted", help="Include open and aborted transactions.")
    ] = False,
    keys: Annotated[bool, typer.Option("--keys", help="Print the key and a tab first.")] = False,
    key_separator: Annotated[
        str | None, typer.Option(help="Print the key and this text first.")
    ] = None,
    offsets: Annotated[
        bool, typer.Option("--show-offsets", help="Print partition, offset and time first.")
    ] = False,
    bootstrap: kafka_options.BootstrapOption = None,
    command_config: kafka_options.ConfigOption = None,
    kafka_property: kafka_options.PropertyOption = None,
) -> Report:
    """Print a topic's records, one per line, up to the log end. With --json, each line is an object.

    Records are in order within a partition. A terminal shows control characters as escapes.
    """
    kafka_options.at_most_one(
        {"--offset": offset, "--since": since, "--from-beginning": from_beginning}
    )
    kafka_options.at_most_one({"--offset": offset, "--since": since, "--group": group})
    start = Start(timestamp_ms=max(0, moment_ms(since))) if since is not None else _start(offset)
    layout = RecordFormat(
        as_json=context.params["as_json"],
        key_separator=kafka_options.separator_bytes(key_separator) or (b"\t" if keys else None),
        offsets=offsets,
    )
    settings = ClientSettings.read(bootstrap, command_config, kafka_property)
    printer = RecordPrinter(layout)
    async with connect(session, settings) as cluster:
        described_topic = await cluster.topic(topic)
        consumer_group = None if group is None else await idle_group(cluster, group)
        if consumer_group:
            start = Start(
                resumed={
                    partition_number: committed_offset
                    for (name, partition_number), committed_offset in consumer_group.offsets.items()
                    if name == topic
                },
                group_id=consumer_group.group_id,
            )
        ranges = await find_ranges(
            cluster,
            described_topic,
            partition,
            start,
            committed=not uncommitted,
            notify=print_error,
        )
        reader = Reader(
            cluster,
            settings.tuning,
            topic=described_topic,
            ranges=ranges,
            committed=not uncommitted,
            follow=follow,
            all_partitions=not partition,
            notify=print_error,
        )
        # The program that reads the output, such as `head`, may close the pipe early.
        with suppress(BrokenPipeError):
            async with reader:
                commits = Commits(cluster, consumer_group, topic)
                # Committing the start offsets makes a group that cannot commit fail before
                # anything is printed.
                await commits.note({number: offsets.start for number, offsets in ranges.items()})
                await commits.commit()
                total = None if follow else sum(map(len, ranges.values()))
                await _copy(reader, printer, commits, count, total)
    # The records were the output, so there is no report.
    raise typer.Exit


async def _copy(
    reader: Reader, printer: RecordPrinter, commits: Commits, count: int | None, total: int | None
) -> None:
    """Prints records until the reader is done or `count` are printed, and commits their offsets.

    If the output is a pipe, a record's offset is committed only after the program at the other end
    has read the record.

    If the output is a file, a progress bar counts the records. `total` is the number of offsets to
    read, or None if there is no end.
    """
    with progress_by_count() as progress:
        if not printer.is_file:
            progress.stop()
        expected = min((limit for limit in (count, total) if limit is not None), default=None)
        bar = progress.add_task("consuming", total=expected)
        printed_positions: dict[int, int] = {}
        try:
            while not reader.is_done and count != 0:
                batch = await reader.read(count)
                await printer.write(batch.records)
                printed_positions = batch.positions
                if commits.has_group:
                    await printer.until_read()
                await commits.note(printed_positions)
                progress.advance(bar, len(batch.records))
                count = None if count is None else count - len(batch.records)
        except BaseException as error:
            # After a failure or an interruption, still commit the records that have been read. The
            # last batch counts only if none of it waits in the pipe. After a broken pipe nothing
            # is committed, because it is unknown how much of the output was read.
            if not isinstance(error, BrokenPipeError):
                with suppress(AquiferError):
                    await commits.note(printed_positions if printer.is_read else {})
                    await commits.commit()
            raise
        await commits.commit()


def _start(offset: str | None) -> Start:
    """Parses `--offset`: a number, `earliest` (the default) or `latest`, or a synonym of those."""
    if offset is None or offset.lower() in ("earliest", "beginning", "start"):
        return Start()
    if offset.lower() in ("latest", "end"):
        return Start(timestamp_ms=LATEST)
    with suppress(ValueError):
        if abs(number := int(offset)) <= MAX_INT64:
            return Start(offset=number)
    raise typer.BadParameter(
        f"invalid offset {shortened(offset)!r}; use a number, earliest or latest, or --since for a time",
        param_hint="--offset",
    )

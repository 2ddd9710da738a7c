"""The performance page, its plots, and the headline figures of the README."""

import re
from collections.abc import Callable

from generators.bars import Bar, bar_charts
from generators.figures import Figures, rounded
from generators.lines import Line, line_chart
from generators.page import MARK, ROOT, table

_MB_PER_GIB = 2**30 / 1e6
_WRITERS = {
    "kafka": "Apache Kafka",
    "classic": "Classic",
    "coordinated": "Coordinated, distant store",
    "minio": "Coordinated, own MinIO",
}
_LOADS = {"0.02 MB/s": "20rps_", "0.2 MB/s": "200rps_", "2 MB/s": ""}
_READERS = {"": "Aquifer's plugin", "peer_": "Aiven's plugin", "broker_": "Broker node"}
_HEADLINES = re.compile(r"(?<=<!-- figures -->\n).*?(?=<!-- end of figures -->)", re.DOTALL)


def performance_page(figures: Figures) -> str:
    """Returns the page. Its text states no result, so that it stays true after another run."""
    run = figures.run
    return f"""{MARK}# Performance

{_runs(figures)}
The clients, brokers, services, PostgreSQL and the S3 server share those cores, and many loads
saturate them. A virtual machine's speed also varies, so small differences mean little. Apache Kafka
can use more cores than this, while a broker node serves its requests on one.

The S3 server is SeaweedFS on loopback, without flushes, unless MinIO is named. For a *distant
store*, a relay adds 40 ms to each request. That models a cloud's store, and does not measure one.
The plots show medians, and their lines show the spread.

## Writing

Java clients with default settings write keyed 1 KB records to 30 partitions on three brokers, and
one consumer reads them. Apache Kafka 4.4 and classic topics have three replicas and
`min.insync.replicas=2`. The brokers with the distant store are in three zones, and those with MinIO
have [free requests](../use/diskless.md#a-store-with-free-requests). The figures of coordinated
topics show a [protected database](../operate/recovery.md#what-an-acknowledgement-survives). With
any other, an acknowledgement also waits for one PUT to the journal's mirror. In the steady load,
four producers offer 2 MB/s together, and the plot adds lighter ones. In the unpaced one, a single
producer sends as much as is accepted.

![Time to an acknowledgement against load](performance-writing.svg)

{_writing(figures)}
Each figure is the median of {run.get("writing_repetitions", run["repetitions"])} periods of 10 s,
after a warm-up of 20 s. A lighter load has periods of 5 s. Apache Kafka first runs until its JIT
compilers are nearly idle. CPU time is that of all servers but the store. The PUTs are those of WAL
files, and MinIO's are not counted. An unpaced diskless producer is bound by its
[bytes in flight](../use/diskless.md#producers-that-fall-behind).

These loads are on coordinated topics:

{_other_writing(figures)}
With 1,000 partitions, each record of the steady load is a batch of its own. The producer that waits
is librdkafka, and sends each record after the previous one is acknowledged.

## Reading from the bucket

Apache Kafka 4.4 runs with Aquifer's plugin, and beside it with Aiven's tiered storage plugin 1.0.0
and its demo settings. Both brokers have the
[advised limits](../../clients/kafka-plugin/README.md#kafkas-limits). Records are 1 KB of random
bytes, and the JVMs are warmed up. A *seek* lasts from librdkafka's `assign` at a cold offset to its
first record. *First byte* is the time of one fetch of 1 MiB there.

![Cold reads and seeks with a distant store](performance-reading.svg)

{_distant_reading(figures)}
A relay also limits each connection to 85 MB/s. Segments have 128 MiB with one partition, 6 MiB with
64, and 32 MiB for the seeks.

With the store on loopback, and four partitions with segments of 32 MiB:

{_near_reading(figures)}
The CPU time in this section includes the store's. On a processor without SHA instructions, Aiven's
plugin pays more for a copy; this one has {run["sha"]}.

## The tested size

The 30 brokers are simulated with the product's code for leases and watches. The services and
PostgreSQL are real. [Sizing](../install/sizing.md#tested-size) says what limits a larger cluster.

{_size(figures)}
## Moving from Kafka

A [link](../install/moving-from-kafka.md) and MirrorMaker 2 with eight tasks each copy 1 GiB from
Apache Kafka to a stateless broker with a distant store, once, after a warm-up copy. The times
include their start, and the CPU time is that of all processes but the store.

{_copying(figures)}
A cut-over lasts from the last write at the source until every partition has taken a write here.
Each partition with new records costs [an upload](links.md#a-promotion).

{_cut_overs(figures)}
## Repeat the run

Set `AQUIFER_BENCH_PEER` to a folder with the jars of Aiven's plugin, compiled for Kafka 4.4. The
run needs MinIO, a JDK, Maven and 25 GB in the temporary directory.

```sh
make bench ARGS=manual
make docs BENCH=build/bench.json
```

`ARGS=writing` repeats only the first section, and needs no peer. The second command rewrites this
page, its plots, the README's figures and their [record](performance.json). `make bench ARGS=--help`
lists further benchmarks, and each module in [tests/bench](../../tests/bench) describes its method.
"""


def _runs(figures: Figures) -> str:
    def described(prefix: str) -> str:
        keys = ("version", "date", "cores", "processor", "python")
        text = "one run of version {} on {}, with {} cores ({}) and Python {}."
        return text.format(*(figures.run[prefix + key] for key in keys))

    if "writing_date" not in figures.run:
        return f"All figures are from {described('')}"
    return f"The figures on writing are from {described('writing_')}\nAll others are from {described('')}"


def _writing(figures: Figures) -> str:
    def each(name: str) -> Callable[[str], str]:
        return lambda side: figures.text(f"everyday.{side}_{name}")

    def cpu_s_per_gib(load: str) -> Callable[[str], str]:
        name = f"everyday.{{}}_{load}_{{}}".format
        return lambda side: rounded(
            figures[name(side, "cores")] * _MB_PER_GIB / figures[name(side, "mb_s")]
        )

    def puts_per_gib(load: str) -> Callable[[str], str]:
        return lambda side: each(f"{load}_puts_per_gib")(side) if side == "coordinated" else ""

    rows = (
        ("Steady", "Acknowledgement, median, ms", each("paced_30p_ack_ms_p50")),
        ("", "Acknowledgement, p99, ms", each("paced_30p_ack_ms_p99")),
        ("", "CPU seconds per GiB", cpu_s_per_gib("paced_30p")),
        ("", "PUTs per GiB", puts_per_gib("paced_30p")),
        ("Unpaced", "Throughput, MB/s", each("unpaced_30p_mb_s")),
        ("", "CPU seconds per GiB", cpu_s_per_gib("unpaced_30p")),
        ("", "PUTs per GiB", puts_per_gib("unpaced_30p")),
    )
    header = ("Load", "Figure", *_WRITERS.values())
    return table(header, [(load, label, *map(cell, _WRITERS)) for load, label, cell in rows])


def _other_writing(figures: Figures) -> str:
    loads = {
        "Steady, 1,000 partitions, distant store": "everyday.coordinated_paced_1000p",
        "A producer that waits, distant store": "near.waiting_far",
        "A producer that waits, own MinIO": "near.waiting",
    }
    rows = [
        (label, figures.text(f"{name}_ack_ms_p50"), figures.text(f"{name}_ack_ms_p99"))
        for label, name in loads.items()
    ]
    return table(("Load", "Acknowledgement, median, ms", "Acknowledgement, p99, ms"), rows)


def _distant_reading(figures: Figures) -> str:
    names = {
        "Seek, ms": "consumer_seek_ms",
        "First byte with indexes cached, ms": "first_byte_1p_ms",
        "First byte with nothing cached, ms": "first_byte_uncached_1p_ms",
        "Cold read of 1 partition, MB/s": "cold_1p_mb_s",
        "Cold read of 64 partitions, MB/s": "cold_64p_mb_s",
        "GETs and listings per GiB, 1 partition": "gets_per_gib_1p",
        "GETs and listings per GiB, 64 partitions": "gets_per_gib_64p",
        "Copy of 1 partition, MB/s": "copy_1p_mb_s",
    }
    rows = [
        (label, *(figures.text(f"far.{side}{name}") for side in _READERS))
        for label, name in names.items()
    ]
    return table(("Distant store", *_READERS.values()), rows)


def _near_reading(figures: Figures) -> str:
    names = {
        "Seek, ms": ("first_byte_ms_p50", "first_byte_peer_ms_p50"),
        "Cold read, MB/s": ("cold_consume_mb_s", "cold_peer_mb_s"),
        "Copy, MB/s": ("copy_mb_s", "copy_peer_mb_s"),
        "CPU seconds per GiB read": ("cold_cpu_s_per_gib", "cold_peer_cpu_s_per_gib"),
        "CPU seconds per GiB copied": ("copy_cpu_s_per_gib", "copy_peer_cpu_s_per_gib"),
    }
    rows = [
        (label, *(figures.text(f"kafka.{name}") for name in pair)) for label, pair in names.items()
    ]
    return table(("Near store", _READERS[""], _READERS["peer_"]), rows)


def _size(figures: Figures) -> str:
    rows = (
        (
            "30 brokers, 100,000 partitions",
            "All know that a broker has joined, s",
            "membership.join_s",
        ),
        ("", "All know that one has left, s", "membership.leave_s"),
        ("", "Leases lost meanwhile", "membership.leases_lost"),
        (
            "A rebuild of 20,000 segments, distant store",
            "Segments a second",
            "rebuild.large_segments_per_s",
        ),
    )
    cells = [(subject, label, figures.text(name)) for subject, label, name in rows]
    return table(("Subject", "Figure", "Value"), cells)


def _copying(figures: Figures) -> str:
    rows = [
        (source, label, *(figures.text(f"link.{topic}_{side}{name}") for side in ("", "mm2_")))
        for topic, source in (("local", "On Kafka's disk"), ("tiered", "Tiered"))
        for name, label in (("mb_s", "MB/s"), ("cpu_s_per_gib", "CPU seconds per GiB"))
    ]
    return table(("Source topic", "Figure", "Link", "MirrorMaker 2"), rows)


def _cut_overs(figures: Figures) -> str:
    rows = [(f"{count:,}", figures.text(f"link.promote_{count}p_s")) for count in (100, 1000)]
    return table(("Partitions with new records", "Cut-over, s"), rows)


def writing_plot(figures: Figures) -> str:
    """Returns the image for the section on writing. The spread is the range of the periods."""

    def line(side: str, label: str) -> Line:
        names = (f"everyday.{side}_paced_30p_{load}ack_ms_p50" for load in _LOADS.values())
        points = [(figures[f"{name}_min"], figures[name], figures[f"{name}_max"]) for name in names]
        return Line(label, points)

    sides = _WRITERS | {"leader": "Leader-based, distant store"}
    title = "Median time to an acknowledgement, ms (less is better)"
    return line_chart(title, list(_LOADS), [line(*side) for side in sides.items()])


def reading_plot(figures: Figures) -> str:
    """Returns the image for the section on reading. The spread is from the 10th to the 90th percentile."""

    def bars(name: str) -> list[Bar]:
        return [
            _bar(figures, label, f"far.{side}{name}", ("_p10", "_p90"), side != "peer_")
            for side, label in _READERS.items()
        ]

    return bar_charts(
        [
            ("Seek, ms (less is better)", bars("consumer_seek_ms")),
            ("Cold read of 1 partition, MB/s (more is better)", bars("cold_1p_mb_s")),
            ("Cold read of 64 partitions, MB/s (more is better)", bars("cold_64p_mb_s")),
        ]
    )


def _bar(figures: Figures, label: str, name: str, ends: tuple[str, str], is_ours: bool) -> Bar:
    low, high = (figures[name + end] for end in ends)
    return Bar(label, low, figures[name], high, is_ours)


def readme(figures: Figures) -> str:
    """Returns the README with the figures between its two markers replaced."""
    ack, rate = "everyday.{}_paced_30p_ack_ms_p50".format, "everyday.{}_unpaced_30p_mb_s".format
    writing = (
        ("Median acknowledgement at 2 MB/s, ms", ack),
        ("One producer at full speed, MB/s", rate),
    )
    reading = (
        ("Cold read, distant store, MB/s", "far.cold_1p_mb_s", "far.peer_cold_1p_mb_s"),
        ("Seek, distant store, ms", "far.consumer_seek_ms", "far.peer_consumer_seek_ms"),
        ("Seek, near store, ms", "kafka.first_byte_ms_p50", "kafka.first_byte_peer_ms_p50"),
    )
    tables = (
        table(
            ("Java producers with default settings", *_WRITERS.values()),
            [(label, *(figures.text(name(side)) for side in _WRITERS)) for label, name in writing],
        ),
        table(
            ("Apache Kafka's reads from the bucket", _READERS[""], _READERS["peer_"]),
            [(label, *map(figures.text, names)) for label, *names in reading],
        ),
    )
    text, count = _HEADLINES.subn("\n" + "\n".join(tables) + "\n", (ROOT / "README.md").read_text())
    if count != 1:
        raise SystemExit("README.md lacks the two comments that mark its figures; restore them")
    return text

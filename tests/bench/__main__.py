"""`make bench`: measures the suite and writes build/bench.json, one flat object of
`area.figure: number`.

python -m bench [AREA ...]      all areas but `audit`, `clients`, `clouds`, `console`, `conversion`,
                                `coordination`, `coordinator`, `deleted_topics`, `deletion`,
                                `everyday`, `far`, `growth`, `kafka_replicas`, `kafka_settings`,
                                `kafka_start`, `link`, `manager`, `membership`, `merge`,
                                `metadata_topic`, `near`, `new_broker`, `pauses`, `rebuild`,
                                `replica`, `stores`, `takeover`, `tracing`, `transactions` and
                                `trash` by default; figures of other areas in the file are kept
python -m bench manual          the run for docs/internals/performance.md, which replaces all
                                figures in the file
python -m bench writing         the same for that page's section on writing alone, which needs no
                                peer
python -m bench manager         takes about five minutes by itself
python -m bench manager.idle    one part of an area that has parts: cold_1p, cold_8p, cold_64p,
                                latency, outages, backlog, idle
python -m bench far.seeks       the parts of `far` share one stack: cold_1p, cold_4p, cold_64p,
                                large_segments, seeks, slow_seeks
python -m bench clients         each client of the matrix at 3, 30 and 300 partitions; a part is a
                                library (clients.sarama)
python -m bench clouds          needs Azurite and fake-gcs-server; its parts are azure and gcs
python -m bench stores          its parts are slow_puts (seven minutes), deletion, and with the
                                emulators deletion_azure and deletion_gcs
python -m bench merge           its parts are replay and compaction, which take about five minutes
                                each
python -m bench link            compares a link with MirrorMaker 2; AQUIFER_BENCH_MIB sets its size
python -m bench near            needs MinIO; its parts are waiting, waiting_far, idle and roll
python -m bench rebuild         AQUIFER_BENCH_SEGMENTS sets its size
python -m bench replica         its parts are cold and many
python -m bench everyday        takes an hour; a part is a side (everyday.leader), a load
                                (everyday.paced_30p) or both (everyday.leader_paced_30p)

AQUIFER_BENCH_ROUNDS=1 replaces the three rounds of `clouds`, `everyday`, `far`, `kafka`,
`kafka_start`, `near` and `replica`.

The file is written after every part. A part that fails is reported, the others continue, and the
exit code is not zero.
"""

import argparse
import asyncio
import json
import sys
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from aquifer_rpc.settings import LogLevel, LogSettings
from aquifer_rpc.telemetry.log_setup import configure_logging
from bench import manual
from bench.authorization import measure as measure_authorization
from bench.batch_coordinator.coordinator import measure as measure_coordinator
from bench.batch_coordinator.membership import measure as measure_membership
from bench.batch_coordinator.new_broker import measure as measure_new_broker
from bench.batch_coordinator.takeover import measure as measure_takeover
from bench.clouds import PARTS as CLOUD_PARTS
from bench.compaction import measure as measure_compaction
from bench.diskless import PARTS as DISKLESS_PARTS
from bench.e2e import measure as measure_e2e
from bench.everyday import clients
from bench.everyday import parts as everyday
from bench.far import parts as far
from bench.growth import measure as measure_growth
from bench.kafka.plugin import measure as measure_kafka
from bench.kafka.replicas import measure as measure_kafka_replicas
from bench.kafka.settings import measure as measure_kafka_settings
from bench.kafka.start import measure as measure_kafka_start
from bench.manager.parts import PARTS as MANAGER_PARTS
from bench.metadata.coordination import measure as measure_coordination
from bench.metadata.service import measure as measure_metadata
from bench.metadata.topic import measure as measure_metadata_topic
from bench.near import PARTS as NEAR_PARTS
from bench.operations.audit import measure as measure_audit
from bench.operations.console import measure as measure_console
from bench.operations.conversion import measure as measure_conversion
from bench.operations.deleted_topics import measure as measure_deleted_topics
from bench.operations.deletion import measure as measure_deletion
from bench.operations.link import measure as measure_link
from bench.operations.merge import PARTS as MERGE_PARTS
from bench.operations.rebuild import measure as measure_rebuild
from bench.operations.trash import measure as measure_trash
from bench.pauses import measure as measure_pauses
from bench.replica import PARTS as REPLICA_PARTS
from bench.replication import measure as measure_replication
from bench.share import measure as measure_share
from bench.sign_in import measure as measure_sign_in
from bench.storage import measure as measure_storage
from bench.stores import PARTS as STORE_PARTS
from bench.tracing import measure as measure_tracing
from bench.transactions import measure as measure_transactions
from rich.console import Console
from rich.table import Table

Measure = Callable[[], Awaitable[Mapping[str, float]] | AsyncIterator[Mapping[str, float]]]

AREAS: dict[str, dict[str, Measure]] = {
    "e2e": {"": measure_e2e},
    "audit": {"": measure_audit},
    "authorization": {"": measure_authorization},
    "sign_in": {"": measure_sign_in},
    "compaction": {"": measure_compaction},
    "console": {"": measure_console},
    "storage": {"": measure_storage},
    "clients": {part: partial(clients.measure, [part]) for part in clients.PARTS},
    "clouds": dict(CLOUD_PARTS),
    "metadata": {"": measure_metadata},
    "metadata_topic": {"": measure_metadata_topic},
    "manager": dict(MANAGER_PARTS),
    "membership": {"": measure_membership},
    "merge": dict(MERGE_PARTS),
    "tracing": {"": measure_tracing},
    "replication": {"": measure_replication},
    "diskless": dict(DISKLESS_PARTS),
    "stores": dict(STORE_PARTS),
    "coordination": {"": measure_coordination},
    "coordinator": {"": measure_coordinator},
    "takeover": {"": measure_takeover},
    "conversion": {"": measure_conversion},
    "link": {"": measure_link},
    "near": dict(NEAR_PARTS),
    "new_broker": {"": measure_new_broker},
    "pauses": {"": measure_pauses},
    "transactions": {"": measure_transactions},
    "deleted_topics": {"": measure_deleted_topics},
    "deletion": {"": measure_deletion},
    "trash": {"": measure_trash},
    "rebuild": {"": measure_rebuild},
    "share": {"": measure_share},
    "growth": {"": measure_growth},
    "kafka": {"": measure_kafka},
    "kafka_replicas": {"": measure_kafka_replicas},
    "kafka_settings": {"": measure_kafka_settings},
    "kafka_start": {"": measure_kafka_start},
    "far": {part: partial(far.measure, [part]) for part in far.PARTS},
    "replica": dict(REPLICA_PARTS),
    "everyday": {part: partial(everyday.measure, [part]) for part in everyday.PARTS},
}
"""The parts of each area; a part without name is the whole area."""
TOGETHER = {"clients": clients.measure, "far": far.measure, "everyday": everyday.measure}
"""Areas whose chosen parts are measured in one call."""
LONG = frozenset(
    {
        "audit",
        "clients",
        "clouds",
        "console",
        "conversion",
        "coordination",
        "coordinator",
        "takeover",
        "everyday",
        "metadata_topic",
        "near",
        "new_broker",
        "pauses",
        "far",
        "growth",
        "kafka_replicas",
        "kafka_settings",
        "kafka_start",
        "link",
        "manager",
        "membership",
        "merge",
        "rebuild",
        "replica",
        "stores",
        "tracing",
        "transactions",
        "trash",
        "deletion",
        "deleted_topics",
    }
)
"""Only measured when named, so that the others finish within ten minutes."""
OUTPUT = Path("build/bench.json")
RUN = OUTPUT.with_name("bench-run.json")
"""It exists only while the output is that of one whole run for the manual, and describes that run."""


def main() -> None:
    """Measures what is named.

    Raises:
        SystemExit: a part failed, or there is none of that name.
    """
    parser = argparse.ArgumentParser(prog="bench", description=__doc__)
    parser.add_argument("area", nargs="*", metavar="AREA", help=", ".join(AREAS))
    names = parser.parse_args().area or [area for area in AREAS if area not in LONG]
    run = names[0]
    if is_manual := len(names) == 1 and run in manual.RUNS:
        manual.check_environment(run)
        names = manual.RUNS[run]
    try:
        chosen = [part for name in names for part in _parts(name)]
    except KeyError as error:
        parser.error(f"there is no {error.args[0]}")
    for area, measure in TOGETHER.items():
        prefix = f"{area}."
        if shared := [
            label.removeprefix(prefix) for label, _ in chosen if label.startswith(prefix)
        ]:
            chosen = [each for each in chosen if not each[0].startswith(prefix)]
            chosen.insert(0, (area, partial(measure, shared)))
    configure_logging(LogSettings(level=LogLevel.ERROR), "bench")
    started = time.monotonic()
    RUN.unlink(missing_ok=True)
    if is_manual:
        OUTPUT.unlink(missing_ok=True)
    figures: dict[str, float] = json.loads(OUTPUT.read_text()) if OUTPUT.exists() else {}
    for area in AREAS.keys() & set(names):
        figures = {key: value for key, value in figures.items() if not key.startswith(f"{area}.")}
    failed = [label for label, measure in chosen if not _measured(label, measure, figures)]
    _show(figures)
    print(
        f"{len(figures)} figures in {OUTPUT} after {time.monotonic() - started:.0f} s",
        file=sys.stderr,
    )
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")
    if is_manual:
        manual.check_figures(figures)
        RUN.write_text(json.dumps(manual.description(run), indent=2) + "\n")


def _parts(name: str) -> Sequence[tuple[str, Measure]]:
    """The parts that `area` or `area.part` stands for, with their full names."""
    if name in AREAS:
        parts = AREAS[name]
        return [(f"{name}.{part}" if part else name, measure) for part, measure in parts.items()]
    area, _, part = name.partition(".")
    if not part or part not in AREAS.get(area, {}):
        raise KeyError(name)
    return [(name, AREAS[area][part])]


def _measured(label: str, measure: Measure, figures: dict[str, float]) -> bool:
    """Adds the figures of one part and writes all; False when it failed."""
    area = label.partition(".")[0]
    started = time.monotonic()

    def save(found: Mapping[str, float]) -> None:
        figures.update({_full(area, name): round(value, 4) for name, value in found.items()})
        OUTPUT.parent.mkdir(exist_ok=True)
        OUTPUT.write_text(json.dumps(figures, indent=2, sort_keys=True) + "\n")
        print(f"{label}: {time.monotonic() - started:.0f} s", file=sys.stderr)

    try:
        asyncio.run(_run(measure, save))
    except Exception:
        traceback.print_exc()
        return False
    return True


def _full(area: str, name: str) -> str:
    """Name of a figure; some compare with another area and name that themselves."""
    return name if "." in name else f"{area}.{name}"


async def _run(measure: Measure, save: Callable[[Mapping[str, float]], None]) -> None:
    results = measure()
    if isinstance(results, AsyncIterator):
        async for found in results:
            save(found)
    else:
        save(await results)


def _show(figures: Mapping[str, float]) -> None:
    table = Table("figure", "value", title="Aquifer, one run on this machine")
    for name in sorted(figures):
        table.add_row(name, f"{figures[name]:,.3f}")
    Console().print(table)


if __name__ == "__main__":
    main()

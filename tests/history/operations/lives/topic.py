"""A topic with its history, and the requests of its clients. They use the wire, so no library repeats or hides anything."""

import asyncio
import math
import time
from contextlib import suppress

from aquifer_client import ConfigResource
from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.topic import is_coordinated, is_true
from aquifer_core.errors import AquiferError, DeadlineExceededError, UnavailableError
from aquifer_core.formats.batches.records import Record, decode_records, encode_batch
from fixtures.polling import eventually
from fixtures.stack.read_replica import EARLIEST, LATEST, Served
from history.cluster import RECOVERY_S
from history.operations.ledger import tokens_in, value_of
from history.operations.lives.bucket import segments_in
from history.operations.lives.table import Entry, Reading, Table

CONVERT = {"diskless.enable": "true", "diskless.mode": "coordinator"}
TIERED = "remote.storage.enable"
ERA_MS = 6 * 3_600_000
ERAS = 30
"""Records of era N are stamped ERAS - N eras ago, so a retention deletes the same records however long it applies."""

CLIENT_ERRORS = (AssertionError, OSError, EOFError, KeyError, StopIteration, RuntimeError)
"""Of a request to a cluster with faults. A timeout is an OSError."""

_KEYS = 3
_WRITE_S = 20
_READ_S = 20


class Partition(Served):
    """It asks through a running broker, and remembers the last refusal."""

    def __init__(self, site, topic, partition):
        super().__init__(site.bootstrap(), topic, partition)
        self.refusal = None

    async def ask(self, request):
        async def final():
            response = await request(await self.leader())
            if response.error_code.retriable:
                self.refusal = response.error_code.name
                return None
            return response

        return await eventually(final, RECOVERY_S, 0.5)


class Topic:
    """Attributes:
    destroyed: The tokens of lost objects. That excuses nothing until a command has reported a loss.
    spared: Those tokens of lost objects that every replica has on its disk.
    lost_objects: The objects that can be put back.
    is_harmed: Some copy of its records was destroyed, so a finding about a loss is no false alarm.
    was_deleted: It was deleted since the last check.
    restorable: Tokens of deleted segments, which the trash must have.
    may_lack_reasons: A rebuild may have lost the reason for a deletion, which then looks like a loss.
    is_overdue: Its conversion was pending at the last check.
    has_stale_segments: The bucket may have segments that are not part of its log.
    """

    def __init__(self, site, name, partitions, configs):
        self.site, self.name = site, name
        self.tables = [Table() for _ in range(partitions)]
        self.history, self.violations = [], {}
        self.era = self.rounds = 0
        self.destroyed, self.spared, self.lost_objects = set(), set(), []
        self.is_harmed = self.is_cold = self.has_stale_segments = False
        self.needs_scrub = self.was_deleted = self.is_overdue = False
        self.restorable = set()
        self.may_lack_reasons = False
        self.transaction = None
        self.writing = asyncio.Lock()
        self._expect(configs)

    def note(self, text):
        self.history.append((time.time(), text))

    def note_once(self, text):
        if all(text != each for _, each in self.history[-8:]):
            self.note(text)

    def report(self, found, where=""):
        for kind, examples in found.items():
            self.note(f"VIOLATION {kind}{where}: {len(examples)} times: {examples[:3]}")
            self.violations.setdefault(kind, []).extend(examples)

    @property
    def info(self):
        """As the cluster last described it; None if it did not exist."""
        return self.site.described.get(self.name)

    @property
    def configs(self):
        return self.info.configs if self.info else {}

    @property
    def policy(self):
        return self.configs.get("cleanup.policy", "delete")

    @property
    def is_coordinated(self):
        return is_coordinated(self.configs)

    @property
    def is_converting(self):
        return conversion_of(self.configs) is not None

    @property
    def is_tiered(self):
        """Whether its remote segments are part of its log. Those of a compacted topic on disks are only copies."""
        return self.is_coordinated or (
            is_true(self.configs, TIERED) and "compact" not in self.policy
        )

    @property
    def state(self):
        shown = (
            "diskless.enable",
            "diskless.mode",
            TIERED,
            "cleanup.policy",
            "aquifer.diskless.conversion",
        )
        settings = " ".join(f"{key}={self.configs[key]}" for key in shown if key in self.configs)
        return f"[{settings}]" if self.info else "[absent]"

    def lose_spare_copies(self):
        self.destroyed |= self.spared
        self.spared = set()

    def accept_loss(self, served):
        """It does not excuse the tokens that were `served` just before, if the leader still has their offsets on its disk."""
        for number, table in enumerate(self.tables):
            start = self._local_start(number)
            local = {
                each.token
                for each in table.where(lambda each: each.token in served)
                if each.offset >= start
            }
            self.spared |= self.destroyed & local
            self.destroyed -= local
            table.delete(lambda each: each.token in self.destroyed)

    def _local_start(self, number):
        if self.is_coordinated or self.is_converting or self.is_cold or not self.info:
            return math.inf
        leader = self.info.partitions[number].leader
        paths = (self.site.cluster.log_dir(leader) / f"{self.name}-{number}").glob("*.log")
        return min((int(each.stem) for each in paths), default=math.inf)

    def on_disks(self, number):
        """The tokens that every replica of a partition has on its disk."""
        found = []
        for broker in (
            self.info.partitions[number].replicas if self.info and not self.is_coordinated else ()
        ):
            found.append(set())
            for path in (self.site.cluster.log_dir(broker) / f"{self.name}-{number}").glob("*.log"):
                with suppress(FileNotFoundError):
                    found[-1] |= tokens_in(path.read_bytes())
        return set.intersection(*found) if found else set()

    async def alter(self, changes):
        """Returns the refusal, if any. None unsets a key."""
        self._expect(changes)

        async def attempt():
            try:
                await self.site.cluster.metadata.alter_configs(
                    ConfigResource.TOPIC, self.name, changes
                )
            except (UnavailableError, DeadlineExceededError):
                raise
            except AquiferError as error:
                return [error.message]
            return [None]

        [refusal] = await eventually(attempt, RECOVERY_S, 1)
        await self.site.describe()
        self.note(f"alter {changes}: {refusal or 'done'} {self.state}")
        return refusal

    def _expect(self, changes):
        """A change may take effect although its answer is lost."""
        if "compact" in (changes.get("cleanup.policy") or ""):
            for table in self.tables:
                table.was_compacted = True
        self.is_overdue &= "diskless.mode" not in changes
        if "local.retention.ms" in changes:
            self.is_cold = True
            self.lose_spare_copies()

    def new_batch(self, number, rng, **producer):
        """Entries and their encoding. About half the records have a key of their own; the others update or erase one of a few."""
        entries, records = [], []
        for position in range(rng.randint(2, 5)):
            token, is_shared = next(self.site.tokens), not producer and rng.random() < 0.6
            entry = Entry(
                token,
                key=f"key-{rng.randrange(_KEYS)}" if is_shared else f"only-{token}",
                is_tombstone=is_shared and rng.random() < 0.4,
                is_transactional=bool(producer),
                era=self.era,
                time_s=time.time(),
            )
            self.tables[number].entries[token] = entry
            entries.append(entry)
            records.append(
                Record(
                    offset=position,
                    timestamp_ms=int(entry.time_s * 1000) - (ERAS - self.era) * ERA_MS,
                    key=entry.key.encode(),
                    value=None if entry.is_tombstone else bytes(300),
                    headers=(("token", value_of(token)),),
                )
            )
        return entries, encode_batch(records, is_transactional=bool(producer), **producer)

    async def write(self, number, rng):
        """Sends new batches until one is acknowledged, or the time is up. No batch is sent twice."""
        deadline = time.monotonic() + _WRITE_S
        async with self.writing:
            while time.monotonic() < deadline:
                with suppress(*CLIENT_ERRORS):
                    leader = await Partition(self.site, self.name, number).leader()
                    if await self.send(leader, number, *self.new_batch(number, rng)):
                        return True
                await asyncio.sleep(1)
        return False

    async def send(self, leader, number, entries, batch, **fields):
        outcome = "no answer"
        try:
            answer = await leader.produce(None, self.name, batch, partition=number, **fields)
            outcome = answer.error_code.name if answer.error_code else f"at {answer.base_offset}"
        finally:
            self.note(f"write {entries[0].token}-{entries[-1].token} to {number}: {outcome}")
        if not answer.error_code:
            self.report(
                self.tables[number].acknowledge(entries, answer.base_offset), f" in {number}"
            )
        return not answer.error_code

    async def read(self, number, timeout_s=_READ_S):
        """A Reading, or why there is none."""
        partition, failure = Partition(self.site, self.name, number), None
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    try:
                        return await self._read(partition)
                    except CLIENT_ERRORS as error:
                        failure = repr(error)[:200]
                        await asyncio.sleep(0.5)
        return f"{partition.refusal or failure or 'no progress'}"

    async def _read(self, partition):
        start, stable = await partition.offset(EARLIEST), await partition.offset(LATEST, 1)
        end = await partition.offset(LATEST)
        records = [
            (record.offset, *tokens_in(record.headers[0][1]))
            for batch in await partition.batches(range(start, stable), isolation=1)
            if not batch.is_control
            for record in decode_records(batch)
            if record.offset >= start
        ]
        gaps = self.info.gaps if self.info else ()
        accepted = [
            each.offsets for each in gaps if each.accepted and each.partition == partition.partition
        ]
        return Reading(start, stable, end, records, tuple(accepted))

    async def _stored(self, number):
        if self.is_harmed or not (self.is_coordinated and "compact" in self.policy):
            return {}
        objects = await asyncio.to_thread(self.site.bucket.objects, f"{self.name}-")
        segments = [each for each in segments_in(objects) if each.partition == number]
        return {
            "stored_end": max((each.end for each in segments), default=0),
            "stored": frozenset().union(*(each.tokens for each in segments)),
        }

    async def check_all(self):
        self.note(f"check {self.state}")
        if not self.info:
            self.report({"topic lost": [self.name]})
            return
        await asyncio.gather(*(self.check(each, is_final=True) for each in range(len(self.tables))))

    async def check(self, number, *, is_final, timeout_s=_READ_S):
        """Reads a partition and judges it. A violation must show twice, because compaction may overtake a reader."""
        table = self.tables[number]
        for is_last in (False, True):
            stored = await self._stored(number) if is_final else {}
            reading = await self.read(number, timeout_s)
            if isinstance(reading, str):
                self.note(f"read {number}: {reading}")
                if is_final:
                    self.report({"unreadable": [reading]}, f" in {number}")
                return
            if not (found := table.violations(reading._replace(**stored))):
                break
            await asyncio.sleep(0 if is_last else 2)
        self.note(
            f"read {number}: {len(reading.records)} records in {reading.start}..{reading.end}"
        )
        self.report(found, f" in {number}")
        if is_final:
            table.observe(reading, is_final=reading.stable == reading.end)

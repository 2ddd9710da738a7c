"""The states in which a life can begin, and how users get a topic there."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.config.conversion import CONVERSION
from aquifer_core.remote_log.replacement import FAN_IN

from simulation import checks
from simulation.machine.world import world
from simulation.model import excuses
from simulation.model.ledger import Fate, token_of
from simulation.operations import links, records, settings
from simulation.operations.settings import COMPACTED, COORDINATED, TIERED
from simulation.users.application import Application
from simulation.users.client import TIMEOUT
from simulation.users.producer import offsets_of

_ROLLS_AT_ONCE = {"segment.ms": "1000"}
_TWO_HOURS = {"retention.ms": "7200000"}


class State(NamedTuple):
    """`traits` are what operations suit. A state with `disks` or `link` needs such a cluster."""

    configs: dict[str, str]
    traits: str
    steps: tuple[Callable, ...] = ()
    replicas: int = 2

    def has(self, trait):
        return trait in self.traits.split(", ")


async def create(client, name, configs, replicas):
    """Creates a topic. `replicas` has the brokers of each partition, or None for the cluster's choice."""
    placed = [{"partition_index": n, "broker_ids": ids} for n, ids in enumerate(replicas) if ids]
    counts = (-1, -1) if placed else (len(replicas), 1)
    configs = [
        {"name": key, "value": value} for key, value in ({"retention.ms": "-1"} | configs).items()
    ]
    topic = dict(zip(("num_partitions", "replication_factor"), counts, strict=True))
    topic |= {"name": name, "assignments": placed, "configs": configs}
    await client.to_any(
        ApiKey.CREATE_TOPICS, 7, topics=[topic], timeout=TIMEOUT, validate_only=False
    )
    await asyncio.sleep(0.3)


async def prepare(life):
    state = STATES[life.history[0]]
    count = 2 if state.replicas == 1 or world.chance.random() < 0.25 else 1
    configs, replicas = state.configs, [None] * count
    if state.has("disks"):
        configs = configs | {"min.insync.replicas": str(state.replicas)}
        brokers = range(1, 4 if life.site.is_random else 3)
        factor = world.chance.randint(state.replicas, state.replicas * len(brokers) // 2)
        order = world.chance.sample(brokers, len(brokers)) * 2
        replicas = [order[number : number + factor] for number in range(count)]
    if (
        life.site.cluster.layout.has_zones
    ):  # Every broker leads a partition, so every cut meets one.
        rotations = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
        replicas = rotations if state.has("disks") else [None] * len(life.site.cluster.brokers)
    life.is_linked = state.has("link")
    life.wishes.update(configs.items())
    await create(life.home, life.name, configs, replicas)
    if life.is_linked:
        await _link(life)
    await _until(life, lambda: life.log.is_live)
    await life.write()
    await _read_one(life)
    for step in state.steps:
        await step(life)
    await checks.verify(life)


async def _until(life, is_true):
    while True:
        await checks.verify(life)
        if is_true():
            return
        await asyncio.sleep(1)


async def _read_one(life):
    """The group of readers commits after a record."""
    client, group = life.home, life.readers
    offset = (await client.offsets(group.name, life.name)).get(0, 0) if group.got else 0
    record = (await client.read(await client.topic(life.name), 0, offset)).records[0]
    group.take([token_of(record)])
    topics = offsets_of(life.name, {0: record.offset + 1})
    await client.to_coordinator(
        group.name, ApiKey.OFFSET_COMMIT, 8, group_id=group.name, member_id="", topics=topics
    )


def tier(segments):
    async def step(life):
        await settings.alter_by_request(life, _ROLLS_AT_ONCE)
        for number in range(segments):
            if number:
                await asyncio.sleep(1.1)
                await life.send([life.new_record()])
            last = life.log.records[-1].token
            while not life.site.places.segments(last):
                await asyncio.sleep(0.25)
        await settings.alter_by_request(life, {"segment.ms": TIERED["segment.ms"]})

    return step


async def _write_more(life):
    for _ in range(3):
        await life.write()


async def _write_one_by_one(life):
    """Makes 50 WAL files, within a second where brokers upload at once. Elsewhere the producer counts as waiting."""
    for _ in range(50):
        await asyncio.gather(life.send([life.new_record()]), asyncio.sleep(0.02))


async def _await_merge(life):
    while not life.site.places.is_merged(life.log.records[0].token):
        await asyncio.sleep(0.5)


async def _run_application(life):
    life.application = Application(life.site.client, life.name)
    assert not await life.application.poll(30, max_records=2)


async def _hold_conversion(life):
    assert await records.begin_transaction(life)
    await settings.alter_by_request(life, COORDINATED)
    await _until(life, lambda: CONVERSION in life.log.configs)


async def _delete_topic(life):
    await checks.verify(life)
    await life.site.operator.attend()
    excuses.ask_to_delete_topic(life.log)
    topics = [{"name": life.name, "topic_id": None}]
    await life.site.client.to_any(ApiKey.DELETE_TOPICS, 6, topics=topics, timeout=TIMEOUT)
    excuses.topic_deletion_confirmed(life.log)
    await _until(life, lambda: not life.log.is_live)
    await life.work()


async def _delete_segments(life):
    """Deletes all records, which are tiered."""
    doomed = [each for each in life.log.records if not each.partition]
    excuses.ask_to_delete(life.log, doomed, life.site.places.survey)
    end = max(each.offset for each in doomed) + 1
    topics = [{"name": life.name, "partitions": [{"partition_index": 0, "offset": end}]}]
    await life.home.to_leader(
        life.name, 0, ApiKey.DELETE_RECORDS, 2, topics=topics, timeout=TIMEOUT
    )
    while life.site.places.segments(life.log.records[0].token):
        await asyncio.sleep(0.5)
    await life.write()


async def _link(life):
    source = life.site.source.address("broker-1")
    allow = {"resource_type": 2, "resource_name": life.name, "resource_pattern_type": 3}
    allow |= {"principal": "User:*", "host": "*", "operation": 2, "permission_type": 3}
    await life.home.to_any(ApiKey.CREATE_ACLS, 3, creations=[allow])
    options = (
        f"--topics={life.name}",
        f"--groups={life.name}-.*",
        "--delay=1s",
        "--skip=acls,quotas",
    )
    outcome = await life.site.aquifer("link", "create", life.name, "--source", source, *options)
    assert outcome.code == 0, outcome
    life.has_link = True


async def _await_copy(life):
    def has_arrived():
        return all(
            each.token in life.log.found for each in life.log.records if each.fate is Fate.STORED
        )

    await _until(life, has_arrived)
    while not await life.site.client.offsets(life.readers.name, life.name):
        await asyncio.sleep(1)


async def _promote(life):
    if not await links.promote(life):
        # A request that the store leaves unanswered can outlast the command's wait.
        assert "promotion is final" in life.outcome.text, life.outcome
        await _until(life, lambda: links.LINKED not in life.log.configs)
    await _read_one(life)


_BUCKET = "live, bucket"
STATES = {
    "classic": State({}, "live, disks, replicas"),
    "single_replica": State({}, "live, disks, replicas", replicas=1),
    "compacted_on_disks": State(
        COMPACTED, "live, disks, replicas, compacted", (records.erase_key,)
    ),
    "tiered": State(TIERED, f"{_BUCKET}, disks, replicas, tiered, segments", (tier(2),)),
    "leader_based": State(
        {"diskless.enable": "true", "diskless.mode": "leader"}, f"{_BUCKET}, disks, replicas"
    ),
    "in_wal_files": State(COORDINATED, _BUCKET),
    "in_many_wal_files": State(COORDINATED, _BUCKET, (_write_one_by_one,)),
    "rolled": State(COORDINATED | _TWO_HOURS, f"{_BUCKET}, segments", (tier(1),)),
    "merged": State(COORDINATED, f"{_BUCKET}, segments", (tier(FAN_IN), _await_merge)),
    "compacted": State(
        COORDINATED | COMPACTED, f"{_BUCKET}, compacted, segments", (tier(1), records.erase_key)
    ),
    "converting": State(
        TIERED, f"{_BUCKET}, disks, replicas, converting, transaction", (_hold_conversion,)
    ),
    "in_transaction": State(COORDINATED, f"{_BUCKET}, transaction", (records.begin_transaction,)),
    "tiered_in_transaction": State(
        TIERED,
        f"{_BUCKET}, disks, replicas, tiered, transaction, segments",
        (tier(1), records.begin_transaction),
    ),
    "with_running_group": State(COORDINATED, _BUCKET, (_run_application,)),
    "linked": State({}, "link, linked", (_await_copy,)),
    "promoted": State({}, "link, promoted", (_await_copy, _promote)),
    "deleted_segments": State(
        TIERED, f"{_BUCKET}, disks, replicas, deleted segments", (tier(2), _delete_segments)
    ),
    "deleted_in_wal_files": State(COORDINATED, "trash", (_run_application, _delete_topic)),
    "deleted_tiered": State(
        TIERED | _TWO_HOURS, "trash, disks", (tier(1), _run_application, _delete_topic)
    ),
    "deleted_classic": State({}, "trash, disks", (_write_more, _run_application, _delete_topic)),
    "deleted_single_replica": State(
        {}, "trash, disks", (_run_application, _delete_topic), replicas=1
    ),
}

"""What happens to one topic. Each is `async step(topic, rng)`.

A disaster cancels a step at any point, so it notes what it may delete before it acts.
"""

import asyncio
import re
from contextlib import suppress

from aquifer_broker.protocol.versions import ApiKey
from fixtures.clients.wire_transactions import WireProducer
from history.operations.lives.bucket import segments_in
from history.operations.lives.table import Claim
from history.operations.lives.topic import CLIENT_ERRORS, CONVERT, ERA_MS, ERAS, TIERED, Partition
from history.operations.lives.trash import note_restorable
from kio.schema.errors import ErrorCode

COLD = {"local.retention.ms": "1000"}
_POLICIES = ("delete", "compact", "compact", "compact,delete")
_SETTING = re.compile(r"\b([a-z]+(?:\.[a-z]+)+)=([a-z,]*[a-z])")
_REQUEST_S = 15


async def write(topic, rng):
    for number in range(len(topic.tables)):
        await topic.write(number, rng)


async def trickle(topic, rng):
    """Leaves enough small segments for a merge, and spreads a key's records over several."""
    for _ in range(10):
        await topic.write(0, rng)
        await asyncio.sleep(0.6)


async def read(topic, rng):
    await topic.check(rng.randrange(len(topic.tables)), is_final=False, timeout_s=5)


async def convert(topic, rng):
    """It does not wait for the end. A transaction may hold the conversion up."""
    if rng.random() < 0.4:
        await transact(topic, rng)
    await _insist(topic, CONVERT)


async def cancel_conversion(topic, rng):
    topic.has_stale_segments |= "compact" in topic.policy
    await topic.alter(dict.fromkeys(rng.choice((CONVERT, ["diskless.mode"]))))
    if rng.random() < 0.5:
        await _insist(topic, CONVERT)


async def change_policy(topic, rng):
    policy = rng.choice([each for each in _POLICIES if each != topic.policy])
    await topic.alter({"cleanup.policy": policy})


async def change_setting(topic, rng):
    """No state of a topic is a reason to refuse it."""
    if refusal := await topic.alter({"retention.bytes": str(rng.randint(1 << 40, 1 << 41))}):
        topic.report({"harmless change refused": [refusal]})


async def start_tiering(topic, rng):
    await _insist(
        topic, rng.choice(({TIERED: "true"}, {TIERED: "true"} | COLD, {"diskless.enable": "true"}))
    )


async def leave_tiering(topic, rng):
    """It gives up the records that some replica lacks. The operator then compacts the topic, tiers it again, or leaves it."""
    topic.has_stale_segments = True
    try:
        await topic.alter({TIERED: "false", "remote.log.delete.on.disable": "true"})
        await asyncio.sleep(1.5)
    finally:
        for number, table in enumerate(topic.tables):
            local = topic.on_disks(number)
            table.delete(lambda each, local=local: each.token not in local)
            if topic.is_harmed:  # a new disk may not have learned the log's end yet
                table.doubt(lambda each: each.is_deleted)
    await rng.choice((change_policy, start_tiering, write))(topic, rng)


async def delete_records(topic, rng):
    """Empties the topic, or deletes up to some record. Like Kafka, a topic without the policy `delete` must refuse."""
    empties = rng.random() < 0.6
    for number, table in enumerate(topic.tables):
        if not (kept := table.where(lambda each: each.is_promised)):
            continue
        last = kept[-1] if empties else rng.choice(kept)
        is_allowed = "delete" in topic.policy
        if is_allowed:
            table.delete(lambda each, last=last: each.token <= last.token)
            await note_restorable(topic)
        wanted = [
            {
                "name": topic.name,
                "partitions": [{"partition_index": number, "offset": last.offset + 1}],
            }
        ]

        async def request(leader, wanted=wanted):
            answer = await leader.ask(None, ApiKey.DELETE_RECORDS, 2, topics=wanted)
            return answer.topics[0].partitions[0]

        topic.note(f"delete records of {number} through {last.offset}")
        with suppress(*CLIENT_ERRORS):
            async with asyncio.timeout(_REQUEST_S):
                answer = await Partition(topic.site, topic.name, number).ask(request)
            topic.note(f"answer: {answer.error_code.name}")
            if not (is_allowed or answer.error_code):
                topic.report({"DeleteRecords on a compacted topic": [topic.state]})


async def expire(topic, _):
    """Every record so far is past retention, and no later one."""
    for table in topic.tables:
        table.delete(lambda each: each.era <= topic.era)
    topic.era += 1
    await note_restorable(topic)
    await topic.alter({"retention.ms": str((ERAS - topic.era) * ERA_MS + ERA_MS // 2)})


async def lose_object(topic, rng):
    """The data of a segment, or all its objects. A larger segment is more likely to be hit."""
    bucket = topic.site.bucket
    segments = segments_in(await asyncio.to_thread(bucket.objects, f"{topic.name}-"))
    if not segments:
        return
    [segment] = rng.choices(segments, [1 + len(each.tokens) for each in segments])
    # A conversion that has seen the object cannot know of its loss.
    spared = set() if topic.is_cold or topic.is_converting else topic.on_disks(segment.partition)
    topic.spared |= segment.tokens & spared
    topic.destroyed |= segment.tokens - spared
    topic.is_harmed = topic.needs_scrub = True
    for each in segment.objects[: rng.choice((1, 1, None))]:
        topic.lost_objects.append(each)
        bucket.remove(each)
        topic.note(
            f"lost {each.key}: {len(segment.tokens)} records, {len(segment.tokens & spared)} on all disks"
        )


async def transact(topic, rng):
    """Opens a transaction in the first partition, which ends some seconds later, beside the following steps."""
    if topic.transaction and not topic.transaction.done():
        return
    producer = WireProducer(Partition(topic.site, topic.name, 0).port, f"{topic.name}-writer")
    with suppress(*CLIENT_ERRORS):
        async with asyncio.timeout(_REQUEST_S), topic.writing:
            topic.transaction = asyncio.create_task(asyncio.sleep(0))
            assert not await producer.init(timeout_ms=30_000)
            assert not await producer.add(topic.name)
            identity = {"producer_id": producer.producer_id, "producer_epoch": producer.epoch}
            entries, batch = topic.new_batch(0, rng, base_sequence=0, **identity)
            leader = await producer.leader(topic.name)
            is_stored = await topic.send(
                leader, 0, entries, batch, transactional_id=producer.transactional_id
            )
            commit, open_s = is_stored and rng.random() < 0.6, rng.uniform(3, 10)
            topic.transaction = asyncio.create_task(_end(topic, producer, entries, commit, open_s))


async def _end(topic, producer, entries, commit, open_s):
    for each in () if commit else entries:
        each.claim = Claim.ABORTED
    await asyncio.sleep(open_s)
    with suppress(*CLIENT_ERRORS):
        async with asyncio.timeout(_REQUEST_S):
            code = await producer.end(commit=commit)
        topic.note(f"{'commit' if commit else 'abort'}: {ErrorCode(code).name}")


async def _insist(topic, changes):
    """After a refusal, the operator makes the settings that it names, and asks again a few times. That excuses no record."""
    if not (refusal := await topic.alter(changes)):
        return
    if proposed := dict(_SETTING.findall(refusal)):
        topic.site.done["remedy of a refusal"] += 1
        await topic.alter(proposed)
    for _ in range(3):
        await asyncio.sleep(1.5)
        if not await topic.alter(changes):
            return

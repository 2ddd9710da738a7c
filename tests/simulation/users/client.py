"""Sends Kafka requests to the right broker, and repeats them until the answer is final."""

import asyncio
import math
from collections import defaultdict
from datetime import timedelta

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.record_batch import iter_batches, validate_crc
from aquifer_core.formats.batches.records import decode_records
from fixtures.api_requests import error_codes
from fixtures.kafka_wire import KafkaWire
from kio.schema.errors import ErrorCode

from simulation.machine.world import world
from simulation.model.ledger import Fetched

TIMEOUT = timedelta(seconds=10)
used_apis = set()


class RefusedError(Exception):
    def __init__(self, code, response=None):
        super().__init__(code.name.upper())
        self.code, self.response = code, response


FAILURES = (RefusedError, TimeoutError)


async def failure_of(work, patience_s):
    """Returns why clients' work has failed, or None."""
    try:
        async with asyncio.timeout(patience_s):
            await work
    except FAILURES as error:
        return error
    return None


class Client:
    """Connections to one cluster. Every method waits for as long as its caller does."""

    max_backoff_s = 1.5

    def __init__(self, cluster):
        self.cluster = cluster
        self.last_errors = {}
        """By topic or group."""
        self._idle = defaultdict(list)
        self._addresses, self._topics, self._coordinators = {}, {}, {}

    async def topic(self, name):
        """Returns a topic's entry in the Metadata response, or None if there is no such topic."""
        asked = {"topics": [{"name": name, "topic_id": None}], "allow_auto_topic_creation": False}
        asked["include_topic_authorized_operations"] = False

        async def attempt():
            response = await self._ask(self._any_broker(), ApiKey.METADATA, 12, asked)
            self._addresses |= {each.node_id: (each.host, each.port) for each in response.brokers}
            [topic] = response.topics
            if topic.error_code not in (ErrorCode.none, ErrorCode.unknown_topic_or_partition):
                raise RefusedError(topic.error_code)
            return None if topic.error_code else topic

        topic = self._topics[name] = await self._repeat(name, attempt)
        return topic

    async def to_any(self, api, version, **values):
        return await self._repeat(
            api, lambda: self._request(self._any_broker(), api, version, values)
        )

    async def to_leader(self, topic_name, number, api, version, **values):
        async def attempt():
            topic = self._topics.get(topic_name) or await self.topic(topic_name)
            if topic is None:
                raise RefusedError(ErrorCode.invalid_topic_exception)
            leaders = {each.partition_index: each.leader_id for each in topic.partitions}
            self._topics.pop(topic_name, None)  # until its leader has answered
            if leaders.get(number) not in self._addresses:
                raise RefusedError(ErrorCode.leader_not_available)
            response = await self._request(self._addresses[leaders[number]], api, version, values)
            self._topics.setdefault(topic_name, topic)
            return response

        return await self._repeat(topic_name, attempt)

    async def to_coordinator(self, key, api, version, *, key_type=0, **values):
        async def attempt():
            if not (address := self._coordinators.pop((key, key_type), None)):
                asked = {"key": key, "key_type": key_type}
                found = await self._request(self._any_broker(), ApiKey.FIND_COORDINATOR, 3, asked)
                address = found.host, found.port
            response = await self._request(address, api, version, values)
            self._coordinators[key, key_type] = address
            return response

        return await self._repeat(key, attempt)

    async def read(self, topic, number, offset=0, max_records=math.inf):
        """Reads a partition to its end, or until it has enough records.

        An offset that is out of range is reset to the earliest.
        """
        records, end, high_watermark = [], None, 0
        while end is None or (offset < end and len(records) < max_records):
            try:
                answer = await self._fetch(topic, number, offset)
            except RefusedError as error:
                if error.code is not ErrorCode.offset_out_of_range:
                    raise
                offset, end, records = await self._earliest(topic, number), None, []
                continue
            end, high_watermark = answer.last_stable_offset, answer.high_watermark
            committed, following = _committed(answer, offset)
            records += committed
            if following == offset < end:
                await asyncio.sleep(0.1)
            offset = following
        return Fetched(records, end, high_watermark)

    async def offsets(self, group, topic_name, *, is_stable=False):
        """Returns a group's committed offsets by partition."""
        response = await self.to_coordinator(
            group, ApiKey.OFFSET_FETCH, 7, group_id=group, topics=None, require_stable=is_stable
        )
        partitions = (each.partitions for each in response.topics if each.name == topic_name)
        return {each.partition_index: each.committed_offset for each in next(partitions, ())}

    async def _fetch(self, topic, number, offset):
        asked = {"partition": number, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
        response = await self.to_leader(
            *(topic.name, number, ApiKey.FETCH, 13),
            max_wait=timedelta(0),
            min_bytes=0,
            isolation_level=1,
            topics=[{"topic_id": topic.topic_id, "partitions": [asked]}],
            forgotten_topics_data=[],
        )
        return response.responses[0].partitions[0]

    async def _earliest(self, topic, number):
        topics = [
            {"name": topic.name, "partitions": [{"partition_index": number, "timestamp": -2}]}
        ]
        response = await self.to_leader(
            topic.name,
            number,
            ApiKey.LIST_OFFSETS,
            7,
            replica_id=-1,
            isolation_level=1,
            topics=topics,
        )
        return response.topics[0].partitions[0].offset

    def _any_broker(self):
        if not (names := self.cluster.healthy_brokers()):
            raise ConnectionRefusedError
        return self.cluster.hosts[world.chance.choice(names)], 9092

    async def _repeat(self, subject, attempt):
        delay_s = 0.05
        while True:
            try:
                return await attempt()
            except (RefusedError, OSError, EOFError) as error:
                self.last_errors[subject] = repr(error)
                code = getattr(error, "code", None)
                if code and not code.retriable and code is not ErrorCode.concurrent_transactions:
                    raise
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, self.max_backoff_s)

    async def _request(self, address, api, version, values):
        response = await self._ask(address, api, version, values)
        if code := next(filter(None, error_codes(response)), None):
            raise RefusedError(code, response)
        return response

    async def _connect(self, host, port):
        return await KafkaWire(port, host=host, timeout_s=15).__aenter__()

    async def _ask(self, address, api, version, values):
        used_apis.add(api.name)
        idle = self._idle[address]
        wire = idle.pop() if idle else await self._connect(*address)
        try:
            response = await wire.ask(api, version, values)
        except BaseException as error:
            for each in (wire, *(() if isinstance(error, asyncio.CancelledError) else idle)):
                await each.__aexit__()
                if each in idle:
                    idle.remove(each)
            raise
        idle.append(wire)
        return response


def _committed(answer, offset):
    """Returns the committed records of a fetch from an offset on, and the next offset."""
    aborted = sorted(
        (each.first_offset, each.producer_id) for each in answer.aborted_transactions or ()
    )
    records, aborting, following = [], set(), offset
    for batch in iter_batches(answer.records or b""):
        validate_crc(batch)
        while aborted and aborted[0][0] <= batch.last_offset:
            aborting.add(aborted.pop(0)[1])
        if batch.is_control:
            aborting.discard(batch.producer_id)
        elif not (batch.is_transactional and batch.producer_id in aborting):
            records += (each for each in decode_records(batch) if each.offset >= offset)
        following = max(following, batch.next_offset)
    return records, following

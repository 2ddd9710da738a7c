"""An idempotent or transactional producer, of either version of the transaction protocol."""

import time
from collections import Counter, deque
from datetime import timedelta
from functools import partial

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.records import Record, encode_batch

from simulation.machine.world import world
from simulation.users.client import TIMEOUT


class Producer:
    """After a failure, `start` it again. That aborts its open transaction."""

    def __init__(self, client, transactional_id=None):
        self._client, self._id = client, transactional_id
        self._is_v2 = world.chance.random() < 0.5
        self._identity = self._sequences = None
        self._sent = deque(maxlen=5)

    async def start(self):
        timeout = {"transactional_id": self._id, "transaction_timeout": timedelta(minutes=15)}
        if self._id:
            self._adopt(await self._ask(ApiKey.INIT_PRODUCER_ID, 4, **timeout))
        else:
            self._adopt(await self._client.to_any(ApiKey.INIT_PRODUCER_ID, 4, **timeout))

    async def send(self, topic, number, rows):
        """Writes rows of key, value and headers as one batch, and returns the first offset."""
        if self._identity is None:
            await self.start()
        if self._id and not self._is_v2:
            added = self._identity | {"topics": [{"name": topic.name, "partitions": [number]}]}
            named = {f"v3_and_below_{name}": value for name, value in added.items()}
            await self._ask(ApiKey.ADD_PARTITIONS_TO_TXN, 3, **named)
        now_ms = int(time.time() * 1000)
        batch = encode_batch(
            [
                Record(offset=offset, timestamp_ms=now_ms, key=key, value=value, headers=headers)
                for offset, (key, value, headers) in enumerate(rows)
            ],
            is_transactional=bool(self._id),
            producer_id=self._identity["producer_id"],
            producer_epoch=self._identity["producer_epoch"],
            base_sequence=self._sequences[topic.topic_id, number],
        )
        data = {"name": topic.name, "topic_id": topic.topic_id}
        request = partial(
            self._client.to_leader,
            *(topic.name, number, ApiKey.PRODUCE, 13 if self._is_v2 else 11),
            transactional_id=self._id,
            acks=-1,
            timeout=TIMEOUT,
            topic_data=[data | {"partition_data": [{"index": number, "records": batch}]}],
        )
        response = await request()
        self._sent.append(request)
        self._sequences[topic.topic_id, number] += len(rows)
        return response.responses[0].partition_responses[0].base_offset

    async def resend(self):
        """Sends its last batches again, as if their answers had been lost."""
        for request in self._sent:
            await request()

    async def send_offsets(self, member, topics):
        group = member["group_id"]
        if not self._is_v2:
            await self._ask(ApiKey.ADD_OFFSETS_TO_TXN, 3, group_id=group, **self._identity)
        version, values = 5 if self._is_v2 else 3, member | self._identity | {"topics": topics}
        values["generation_id_or_member_epoch"] = member.get("generation_id", -1)
        await self._client.to_coordinator(group, ApiKey.TXN_OFFSET_COMMIT, version, **values)

    async def end(self, *, commit):
        if self._identity is None:
            return
        version = 5 if self._is_v2 else 3
        response = await self._ask(ApiKey.END_TXN, version, committed=commit, **self._identity)
        if self._is_v2:
            self._adopt(response)

    async def _ask(self, api, version, **values):
        return await self._client.to_coordinator(self._id, api, version, key_type=1, **values)

    def _adopt(self, response):
        ids = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}
        self._identity, self._sequences = ids | {"transactional_id": self._id}, Counter()


def offsets_of(topic_name, positions):
    """Returns the `topics` of a commit."""
    partitions = [
        {"partition_index": number, "committed_offset": offset, "committed_metadata": None}
        for number, offset in positions.items()
    ]
    return [{"name": topic_name, "partitions": partitions}]

"""An exactly-once application: a group's only member, which writes a result for each record in the
transaction of its offsets.
"""

from contextlib import suppress
from datetime import timedelta

from aquifer_broker.protocol.versions import ApiKey

from simulation.model.ledger import Group, token_of
from simulation.users.client import RefusedError, failure_of
from simulation.users.producer import Producer, offsets_of

RESULTS = "results"
_NOTHING = bytes(6) + b"\xff" * 4
"""A subscription or an assignment without topics."""


class Application:
    """Like real consumers, it keeps its positions until its topic is missing, or it has to join again."""

    def __init__(self, client, topic_name):
        self.group = Group(f"{topic_name}-application")
        self._run = 0
        self._client, self._topic_name = client, topic_name
        self._producer = Producer(client, self.group.name)
        self._member = self._positions = None
        self._is_in_transaction = False

    async def poll(self, patience_s, max_records=4):
        """Processes a few records, and returns the failure if that has failed."""
        if failure := await failure_of(self._poll(max_records), patience_s):
            self._positions = None
        return failure

    def restart(self):
        """It goes on from its group's offsets."""
        self._positions = None

    async def end_transaction(self):
        if self._is_in_transaction:
            await self._producer.start()
            self._is_in_transaction = False

    async def leave(self):
        await self.end_transaction()
        if self._member:
            with suppress(RefusedError):
                await self._ask(ApiKey.LEAVE_GROUP, 1, **self._member)
        self._member = self._positions = None

    async def _poll(self, max_records):
        await self.end_transaction()
        await self._stay_member()
        if (topic := await self._client.topic(self._topic_name)) is None:
            self._positions = None
            return
        if self._positions is None or self._run != self.group.excused.run:
            self._run = self.group.excused.run
            self._positions = await self._client.offsets(
                self.group.name, topic.name, is_stable=True
            )
        kept, positions, tokens = self._positions, {}, []
        for number in range(len(topic.partitions)):
            fetched = await self._client.read(topic, number, kept.get(number, 0))
            for record in fetched.records[:max_records]:
                positions[number] = record.offset + 1
                tokens.append(token_of(record))
        if tokens:
            await self._commit(positions, tokens)
            kept |= positions

    async def _commit(self, positions, tokens):
        # Without its brackets, a result is not taken for a copy of the record.
        rows = [(None, b"%b %d" % (token[1:-1], self._run), ()) for token in tokens]
        self._is_in_transaction = True
        await self._producer.send(await self._client.topic(RESULTS), 0, rows)
        await self._producer.send_offsets(self._member, offsets_of(self._topic_name, positions))
        self.group.take(tokens)
        await self._producer.end(commit=True)
        self._is_in_transaction = False

    async def _stay_member(self):
        if self._member:
            with suppress(RefusedError):
                await self._ask(ApiKey.HEARTBEAT, 3, **self._member)
                return
        await self.leave()
        joined = await self._ask(
            *(ApiKey.JOIN_GROUP, 3),
            group_id=self.group.name,
            session_timeout=timedelta(minutes=30),
            rebalance_timeout=timedelta(seconds=1),
            member_id="",
            protocol_type="consumer",
            protocols=[{"name": "range", "metadata": _NOTHING}],
        )
        member = {"member_id": joined.member_id, "generation_id": joined.generation_id}
        self._member = member | {"group_id": self.group.name, "group_instance_id": None}
        assignments = [{"member_id": joined.member_id, "assignment": _NOTHING}]
        await self._ask(ApiKey.SYNC_GROUP, 3, **self._member, assignments=assignments)

    async def _ask(self, api, version, **values):
        return await self._client.to_coordinator(self.group.name, api, version, **values)

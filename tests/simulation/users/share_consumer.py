"""The only member of a share group. It accepts most records at once, and releases the others once."""

import asyncio
from datetime import timedelta

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.batches.records import decode_records
from fixtures.broker.group_requests import ACCEPT, RELEASE, heartbeat, set_configs, share_request

from simulation.machine.world import world
from simulation.model import excuses, readers
from simulation.model.ledger import token_of
from simulation.users.reader import Reader

_GAP, _OPEN, _CLOSE = 0, 0, -1
_MEMBER = "member"


class ShareConsumer(Reader):
    """Each fetch has a session of its own, so that brokers often load the stored state."""

    def __init__(self, life):
        super().__init__(life, life.site.client)
        self._group, self._run = f"{life.name}-share", None

    async def read(self, problems):
        log, run = self._life.log, self._life.readers.excused.run
        if not log.is_live:
            return
        if self._run != run:  # A rebuild can lose a new group and its configs.
            await self._create_group()
            self._run = run
        for number in range(len(log.topic.partitions)):
            while await self._poll(log, number, problems) and not problems:
                await asyncio.sleep(world.chance.choice([0, 0.6]))  # An unused state is unloaded.
        problems += readers.judge_share_group(log)

    async def _create_group(self):
        configs = set_configs(
            self._group, share_auto_offset_reset="earliest", share_isolation_level="read_committed"
        )
        await self._client.to_any(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, **configs)
        await asyncio.sleep(1)
        for epoch in (_OPEN, _CLOSE):
            values = heartbeat(self._group, _MEMBER, self._life.name, epoch)
            await self._client.to_coordinator(
                self._group, ApiKey.SHARE_GROUP_HEARTBEAT, 1, **values
            )

    async def _poll(self, log, number, problems):
        """Fetches and acknowledges once, and returns whether there was anything."""
        answers = await self._ask(ApiKey.SHARE_FETCH, log, number, _OPEN)
        counts = {
            offset: run.delivery_count
            for answer in answers
            for run in answer.acquired_records
            for offset in range(run.first_offset, run.last_offset + 1)
        }
        batches = (batch for each in answers for batch in iter_batches(each.records or b""))
        acquired = [e for batch in batches for e in decode_records(batch) if e.offset in counts]
        problems += readers.judge_delivery(log, number, acquired)
        types = dict.fromkeys(counts, _GAP)
        for each in acquired:
            is_released = counts[each.offset] == 1 and world.chance.random() < 0.2
            types[each.offset] = RELEASE if is_released else ACCEPT
        tokens = {token_of(each) for each in acquired if types[each.offset] == ACCEPT}
        accepted = [each for each in log.records if each.token in tokens]
        for record in accepted:
            record.is_processed = True
        runs = [(offset, offset, kind) for offset, kind in types.items()]
        await self._ask(ApiKey.SHARE_ACKNOWLEDGE, log, number, _CLOSE, *runs)
        excuses.acceptance_confirmed(accepted)
        if accepted:
            self._life.site.reached["a share group has accepted records"] += 1
        return bool(counts)

    async def _ask(self, api, log, number, *epoch_and_runs):
        names, wait = (self._group, _MEMBER, log.topic.topic_id), timedelta(seconds=0.2)
        values = share_request(*names, *epoch_and_runs, partition=number, max_wait=wait)
        response = await self._client.to_leader(log.name, number, api, 2, **values)
        return [each for topic in response.responses for each in topic.partitions]

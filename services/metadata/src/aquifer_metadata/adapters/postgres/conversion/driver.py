"""Moves each conversion of a topic from phase to phase, and finally makes the topic coordinated.

Leaders send progress *reports*. A *situation* is the status of one conversion, from which
`next_phase` decides its next state. A next state of None ends the conversion with the *hand-over*,
in which the topic's logs begin in the journal.
"""

import asyncio
import time
from functools import partial
from math import inf
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.conversion import CONVERSION, Conversion
from aquifer_core.config.declared import requested_configs, with_factor
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.process.supervised import SupervisedLoop
from sqlalchemy import delete, exists, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid, update_partitions
from aquifer_metadata.adapters.postgres.cluster.updates.home_moves import move_homes
from aquifer_metadata.adapters.postgres.conversion.store import IS_CONVERTING, load_situations
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.journal.new_logs import show_shards, start_shards
from aquifer_metadata.adapters.postgres.journal.shard_choice import ShardChooser
from aquifer_metadata.adapters.postgres.tables import conversion_report, topic
from aquifer_metadata.domain.conversion.phases import next_phase
from aquifer_metadata.domain.partitions import homes

logger = structlog.get_logger(__name__)

_FAST_POLL_S: Final = 0.05
_IDLE_POLL_S: Final = 10.0
"""A conversion begins with a change of the cluster, so this poll only covers a lost notification."""
_IS_OBSOLETE: Final = conversion_report.c.topic_id.not_in(
    select(topic.c.topic_id).where(IS_CONVERTING)
)
_HAS_WORK: Final = select(
    exists(select(topic.c.topic_id).where(IS_CONVERTING)), exists().where(_IS_OBSOLETE)
)
# The logs get the former leader's epoch. The first home has a higher one, and so writes the bounds
# to the journal and its mirror.
_SEED: Final = text("""
INSERT INTO coordinated_log (
  topic_id, partition, shard, leader_epoch, log_start_offset, released_offset, released_epoch,
  end_offset, producers)
SELECT topic_id, partition, chosen.shard, leader_epoch, log_start_offset, target_offset,
  released_epoch, target_offset, producers
FROM conversion_report
JOIN topic_partition USING (topic_id, partition, leader_epoch)
JOIN unnest(CAST(:partitions AS int[]), CAST(:shards AS int[])) chosen (partition, shard)
  USING (partition)
WHERE topic_id = :topic_id
""")
_HOLD_REPORTS: Final = text(
    "SELECT FROM conversion_report WHERE topic_id = :topic_id ORDER BY partition FOR SHARE"
)


class ConversionDriver:
    """Advances all conversions in `loop`, which the caller runs. Any number of replicas may run one."""

    def __init__(self, database: Database, signal: ChangeSignal) -> None:
        self._database = database
        self._signal = signal
        self.loop = SupervisedLoop("conversions", self._run, interval_s=1.0, backoff_max_s=1.0)
        self._signalled_s = self._idle_since_s = -inf
        signal.follow(self._notified)

    def wake(self) -> None:
        """Looks at the conversions now. Call it after a report."""
        self._signalled_s = time.monotonic()
        self.loop.wake()

    def _notified(self, key: str) -> None:
        if key == CLUSTER:
            self._signalled_s = time.monotonic()

    async def _run(self) -> None:
        """Deletes obsolete reports, and advances each conversion that can move on.

        After a run that found no work, the database is not queried until a signal comes or
        `_IDLE_POLL_S` has passed. While a conversion blocks producers, the next run follows
        quickly.
        """
        started_s = time.monotonic()
        # `_idle_since_s` is the time of the last query if that found no work, and otherwise -inf.
        was_recently_idle = self._idle_since_s > started_s - _IDLE_POLL_S
        has_new_signal = self._signalled_s >= self._idle_since_s
        if was_recently_idle and not has_new_signal:
            return
        [(is_converting, has_obsolete)] = await self._database.rows(_HAS_WORK)
        self._idle_since_s = -inf if is_converting or has_obsolete else started_s
        if has_obsolete:
            await self._database.execute(delete(conversion_report).where(_IS_OBSOLETE))
        if not is_converting:
            return
        blocks_producers = False
        for situation in await self._database.snapshot(load_situations):
            state = next_phase(situation)
            if state != situation.conversion:
                state = await self._database.write(partial(_advance, situation.topic.topic_id))
                self._signal.changed(CLUSTER)
                logger.info(
                    "conversion_advanced", topic=situation.topic.name, state=str(state or "ended")
                )
            blocks_producers |= state is not None and state.refuses_transactions
        if blocks_producers:
            await asyncio.sleep(_FAST_POLL_S)
            self.loop.wake()


async def _advance(topic_id: KafkaUuid, connection: AsyncConnection) -> Conversion | None:
    """Advances a conversion under the cluster's lock, and returns its new state; None if the conversion has ended."""
    changes, topic_uuid = await change_log.begin(connection), to_uuid(topic_id)
    # Lock the reports against changes, and decide again: another replica may have acted meanwhile.
    await connection.execute(_HOLD_REPORTS, {"topic_id": topic_uuid})
    situations = await load_situations(connection, topic_id)
    if not situations:
        return None
    [situation] = situations
    state = next_phase(situation)
    if state == situation.conversion:
        return state
    # The replication factor is recorded in every phase, so that a rebuild finds it in the hand-over.
    factor = max(partition.replication_factor for partition in situation.topic.partitions)
    configs_with_factor = with_factor(situation.topic.configs, factor)
    # At the end, the topic gets the configs of a coordinated topic in place of the conversion's.
    configs = (
        requested_configs(configs_with_factor)
        if state is None
        else {**configs_with_factor, CONVERSION: str(state)}
    )
    await connection.execute(
        update(topic).where(topic.c.topic_id == topic_uuid).values(configs=configs)
    )
    changes.topic_ids.add(topic_uuid)
    chooser = await ShardChooser.read(connection)
    shards = chooser.choose(len(situation.topic.partitions))
    # Create the shards early, so that coordinators own them before producers have to wait.
    await start_shards(connection, max(shards))
    if state is None:
        await _hand_over(changes, situation.topic, shards)
    await changes.finish()
    return state


async def _hand_over(changes: ClusterTransaction, sealed: TopicInfo, shards: list[int]) -> None:
    """Makes a sealed topic coordinated.

    Each partition gets a log in the journal that continues from its leader's last report, and a
    home instead of its replicas. `shards` has the shard of each partition.
    """
    connection, key = changes.connection, to_uuid(sealed.topic_id)
    numbers = [partition.partition for partition in sealed.partitions]
    await connection.execute(_SEED, {"topic_id": key, "partitions": numbers, "shards": shards})
    await show_shards(connection, [(key, number) for number in numbers])
    await update_partitions(
        connection,
        [
            ((key, partition.partition), homes.converted(partition))
            for partition in sealed.partitions
        ],
    )
    await move_homes(changes)

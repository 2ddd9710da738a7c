"""A broker ignores remote offsets that were computed for records it has since replaced."""

from aquifer_broker.tiering.copy.broker_log_service import BrokerLogs
from fixtures.broker.tiered_broker import TieredBroker, fill, tiered_topic


async def test_offsets_apply_only_to_the_lineage_that_was_described(tiered: TieredBroker) -> None:
    tiered.update(tiered_topic("events", epoch=1))
    hosted = await tiered.hosted_in("events", 1)
    await fill(hosted, 1)
    logs = BrokerLogs(lambda _: hosted, tiered.storage)

    async def start_after_update(latest_epoch: int) -> int:
        return await logs.update_remote_offsets(
            hosted.topic_id_partition,
            1,
            log_start_offset=2,
            highest_remote_offset=None,
            latest_epoch=latest_epoch,
        )

    assert await start_after_update(0) == 0
    assert await start_after_update(1) == 2

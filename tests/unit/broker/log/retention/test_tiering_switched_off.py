"""Disabling and re-enabling tiering resets the log's remote state (KIP-405)."""

from aquifer_broker.log.config import LogConfig
from fixtures.broker.logs import LogWorkshop, client_batch


async def test_highest_remote_offset_resets_when_tiering_is_disabled(
    workshop: LogWorkshop,
) -> None:
    """The remote data was deleted with the end of tiering, so the local segments are the only ones."""
    tiered = LogConfig(
        remote_storage_enable=True,
        local_retention_bytes=1,
        segment_bytes=100,
        index_interval_bytes=1,
    )
    log = await workshop.open(tiered)
    for _ in range(4):
        await log.append(client_batch(1), leader_epoch=0)
        await log.roll_active()
    log.update_highest_offset_in_remote_storage(1)
    assert await log.apply_local_retention() == 2
    log.update_highest_offset_in_remote_storage(3)

    log.update_config(LogConfig(segment_bytes=100, index_interval_bytes=1))
    assert log.log_start_offset == 2
    log.update_config(tiered)

    assert await log.apply_local_retention() == 0
    assert log.highest_offset_in_remote_storage == -1
    assert (log.log_start_offset, log.local_log_start_offset) == (2, 2)

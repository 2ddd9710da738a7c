"""Contract tests of log starts with their leader epochs."""

import pytest
from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.errors import StaleLeaderEpochError
from contract.remote_log_metadata.steps import Manager, tip


class LogStartContract:
    async def test_a_log_start_has_its_own_leader_epoch_or_none(self, rlmm: Manager) -> None:
        partition = tip()
        assert await rlmm.recorded_log_start(partition) is None
        await rlmm.update_earliest_log_offset(partition, 0, 2)
        assert await rlmm.recorded_log_start(partition) in (
            RecordedLogStart(offset=0, leader_epoch=2),
            RecordedLogStart(offset=0),
        )

    async def test_replacing_a_log_start_is_fenced_and_may_raise_it(self, rlmm: Manager) -> None:
        partition = tip()
        await rlmm.update_earliest_log_offset(partition, 50, 2)
        with pytest.raises(StaleLeaderEpochError):
            await rlmm.replace_log_start(partition, 50, 10, 1)
        await rlmm.replace_log_start(partition, 40, 10, 2)
        assert await rlmm.earliest_log_offset(partition) == 50
        await rlmm.replace_log_start(partition, 50, 60, 2)
        assert await rlmm.earliest_log_offset(partition) == 60


class LogStartEpochContract:
    """For implementations that keep the leader epoch of a log start, and can lower the start."""

    async def test_a_log_start_names_the_leader_epoch_that_set_it(self, rlmm: Manager) -> None:
        partition = tip()
        assert await rlmm.recorded_log_start(partition) is None
        await rlmm.update_earliest_log_offset(partition, 50, 2)
        await rlmm.update_earliest_log_offset(partition, 50, 3)
        await rlmm.update_earliest_log_offset(partition, 20, 4)
        assert await rlmm.recorded_log_start(partition) == RecordedLogStart(
            offset=50, leader_epoch=2
        )

    async def test_a_leader_replaces_only_the_log_start_that_it_saw(self, rlmm: Manager) -> None:
        partition = tip()
        await rlmm.update_earliest_log_offset(partition, 50, 2)
        with pytest.raises(StaleLeaderEpochError):
            await rlmm.replace_log_start(partition, 50, 10, 1)
        await rlmm.replace_log_start(partition, 50, 10, 3)
        assert await rlmm.recorded_log_start(partition) == RecordedLogStart(
            offset=10, leader_epoch=3
        )
        await rlmm.update_earliest_log_offset(partition, 30, 3)
        await rlmm.replace_log_start(partition, 50, 10, 3)
        assert await rlmm.earliest_log_offset(partition) == 30

"""Contract tests of the optional task pauses."""

import pytest
from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause, TaskPauses
from aquifer_core.errors import InvalidRequestError
from aquifer_core.segment import RemotePartitionDeleteMetadata
from contract.remote_log_metadata.steps import DELETION_STARTED, FORGOTTEN, MARKED, Manager, tip


def pauses_of(rlmm: Manager) -> TaskPauses:
    assert isinstance(rlmm, TaskPauses)
    return rlmm


async def paused(rlmm: Manager) -> dict[PauseTarget, TaskPause]:
    return {each.target: each async for each in pauses_of(rlmm).list_task_pauses()}


class PauseContract:
    async def test_pause_is_listed_until_resumed(self, rlmm: Manager) -> None:
        partition, other = tip(), tip()
        pauses = pauses_of(rlmm)
        await pauses.pause_tasks([])
        await pauses.resume_tasks([])
        assert await paused(rlmm) == {}
        targets: list[PauseTarget] = [partition, other, other.topic, "not yet there"]
        await pauses.pause_tasks(targets, paused_by="ann@desk", reason="looking for a loss")
        found = await paused(rlmm)
        assert found.keys() == set(targets)
        assert {(each.paused_by, each.reason) for each in found.values()} == {
            ("ann@desk", "looking for a loss")
        }
        assert all(each.since_ms > 0 for each in found.values())
        await pauses.resume_tasks([other.topic, partition, "never paused"])
        assert (await paused(rlmm)).keys() == {other, "not yet there"}

    async def test_repeated_pause_is_unchanged(self, rlmm: Manager) -> None:
        partition = tip()
        pauses = pauses_of(rlmm)
        await pauses.pause_tasks([partition], paused_by="ann", reason="first")
        before = await paused(rlmm)
        await pauses.pause_tasks([partition, partition.topic], paused_by="bob", reason="second")
        after = await paused(rlmm)
        assert after[partition] == before[partition]
        assert after[partition.topic].paused_by == "bob"
        await pauses.resume_tasks([partition])
        await pauses.resume_tasks([partition])
        assert (await paused(rlmm)).keys() == {partition.topic}

    async def test_the_pause_of_a_partition_ends_when_its_remote_data_is_gone(
        self, rlmm: Manager
    ) -> None:
        """A pause by topic name also applies to a recreated topic."""
        partition = tip()
        await pauses_of(rlmm).pause_tasks([partition, partition.topic])
        for state in (MARKED, DELETION_STARTED, FORGOTTEN):
            assert partition in await paused(rlmm)
            await rlmm.put_remote_partition_delete_metadata(
                RemotePartitionDeleteMetadata(
                    topic_id_partition=partition, state=state, event_timestamp_ms=1, broker_id=-1
                )
            )
        assert (await paused(rlmm)).keys() == {partition.topic}

    async def test_unstorable_text_is_rejected(self, rlmm: Manager) -> None:
        for wrong in ({"paused_by": "x" * 1001}, {"reason": "x" * 1001}, {"reason": "a\0b"}):
            with pytest.raises(InvalidRequestError):
                await pauses_of(rlmm).pause_tasks([tip()], **wrong)
        with pytest.raises(InvalidRequestError):
            await pauses_of(rlmm).pause_tasks([""])
        assert await paused(rlmm) == {}

"""Topics whose names differ only in case."""

import pytest
from aquifer_broker.log.dirs.log_dir import read_topic_id
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
from aquifer_core.ids import KafkaUuid, TopicIdPartition

LOWER = TopicIdPartition(KafkaUuid(b"1" * 16), "orders", 0)
UPPER = TopicIdPartition(KafkaUuid(b"2" * 16), "Orders", 0)


async def test_they_have_a_directory_each(tmp_path):
    async with LogManager([tmp_path], broker_id=1, cluster_id="c") as manager:
        await manager.open_log(LOWER, is_new=True)
        await manager.open_log(UPPER, is_new=True)
    assert read_topic_id(tmp_path / "orders-0") == LOWER.topic_id
    assert read_topic_id(tmp_path / "Orders-0") == UPPER.topic_id


async def test_the_second_is_refused_where_it_would_take_over_the_first(tmp_path):
    """Links stand in for a file system that ignores case."""
    async with LogManager([tmp_path], broker_id=1, cluster_id="c") as manager:
        (tmp_path / "META.PROPERTIES").symlink_to("meta.properties")
        await manager.open_log(LOWER, is_new=True)
        (tmp_path / "Orders-0").symlink_to("orders-0")
        with pytest.raises(LogStorageError, match="ignores case"):
            await manager.open_log(UPPER, is_new=True)
        assert [online for _, _, online in manager.log_dir_states()] == [True]
    assert read_topic_id(tmp_path / "orders-0") == LOWER.topic_id

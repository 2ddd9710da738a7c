import pytest
from aquifer_broker.log import trash_keeper
from fixtures.stack.trash_cluster import Cluster


@pytest.fixture
async def cluster(tmp_path, metadata_dsn, monkeypatch):
    """It has one broker and the default grace period."""
    monkeypatch.setattr(trash_keeper, "_INTERVAL_S", 0.2)
    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=None) as made:
        await made.start(1)
        yield made

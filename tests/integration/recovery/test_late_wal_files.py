"""A WAL file that a lagging replica of the bucket delivers after the rebuild has the only copy of its records."""

from functools import partial

import pytest
from aquifer_coordinator.adapters import ownership
from aquifer_manager.domain import wal_epochs
from aquifer_manager.settings import ManagerSettings
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually
from fixtures.stack import recoverable_cluster
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide


@pytest.fixture
def quick_collection(monkeypatch):
    def with_short_epochs(*arguments, **options):
        settings = metadata_settings(*arguments, **options)
        cluster = settings.cluster.model_copy(update={"wal_epoch_ms": 2_000})
        return settings.model_copy(update={"cluster": cluster})

    monkeypatch.setattr(recoverable_cluster, "metadata_settings", with_short_epochs)
    monkeypatch.setattr(
        recoverable_cluster, "ManagerSettings", partial(ManagerSettings, wal_interval_ms=300)
    )
    monkeypatch.setattr(ownership, "_CHECKPOINT_S", 0.5)
    monkeypatch.setattr(wal_epochs, "_UNCHANGED_PAUSE_S", 0.5)


async def test_it_outlives_the_confirmation_until_it_is_given_up(
    tmp_path, metadata_dsn, quick_collection
):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn, linked=True) as cluster:

        def holding(value):
            files = (one for one in (cluster.store / "wal").rglob("*") if one.is_file())
            return [one for one in files if value in one.read_bytes()]

        await cluster.start(1)
        await cluster.json("aquifer topics create clicks --diskless-mode coordinator")
        await cluster.produce("clicks", [b"in time"])
        await cluster.wait_for_manifest(lambda manifest: manifest["topics"])
        delivered = {one for one in cluster.store.rglob("*") if one.is_file()}
        await cluster.produce("clicks", [b"too late"])
        await cluster.stop_all()
        late = {one: one.read_bytes() for one in holding(b"too late")}
        for one in set(cluster.store.glob("_aquifer/journal/**/*")).union(late) - delivered:
            if one.is_file():
                one.unlink()
        cluster.lose_disks(1)
        await cluster.lose_database()
        await cluster.run("aquifer metadata rebuild --apply")
        for one, data in late.items():
            one.parent.mkdir(parents=True, exist_ok=True)
            one.write_bytes(data)
        await cluster.start(1)

        await eventually(lambda: cluster.json("aquifer metadata confirm --apply --yes"))
        await cluster.produce("clicks", [b"afterwards"])
        await cluster.json("aquifer topics alter clicks --set segment.ms=1000")
        await eventually(lambda: not holding(b"in time") and not holding(b"afterwards"), 120)

        assert late
        assert set(holding(b"too late")) == set(late)

        async def is_reported():
            found = (await cluster.run("aquifer status --json")).document["findings"]
            return [one for one in found if one["code"] == "wal_files_late"]

        [finding] = await eventually(is_reported)
        await cluster.follow(finding["remedy"])
        await eventually(lambda: not holding(b"too late"), 120)

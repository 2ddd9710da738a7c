"""A database that is lost again before a new manifest is written: both rebuilds start from the same counters."""

import pytest
from fixtures.stack.recoverable_cluster import RecoverableCluster

pytestmark = pytest.mark.wide


@pytest.mark.parametrize("was_rebuilt_before", [False, True])
async def test_a_new_producer_is_not_taken_for_one_of_the_previous_recovery(
    tmp_path, metadata_dsn, was_rebuilt_before
):
    """With the same producer id, its first batch would be acknowledged as a duplicate and dropped."""
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:

        async def recover():
            await cluster.lose_database()
            await cluster.json("aquifer metadata rebuild --apply")
            await cluster.start(1)

        await cluster.start(1)
        if was_rebuilt_before:  # The manifest's producer id is then ahead of the clock.
            await cluster.json("aquifer topics create earlier")
            await cluster.wait_for_manifest(lambda each: each["topics"])
            await cluster.stop()
            await recover()
        await cluster.json("aquifer topics create t")
        await cluster.wait_for_manifest(lambda each: "t" in [t["name"] for t in each["topics"]])
        await cluster.stop()
        manifest = cluster.manifests()[-1]
        content = manifest.read_bytes()

        values = [b"first", b"second"]
        for offset, value in enumerate(values):
            for each in cluster.manifests():
                each.unlink()
            manifest.write_bytes(content)
            await recover()
            assert await cluster.produce("t", [value]) == [offset]
            assert await cluster.read("t", offset + 1) == values[: offset + 1]
            await cluster.stop()

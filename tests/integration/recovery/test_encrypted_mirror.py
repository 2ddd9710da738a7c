"""The journal's mirror with a key ring: rotation, rebuild and scrub."""

import builders
import pytest
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.journal.entries import split_entries
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator, RecoverableCluster
from fixtures.storage.key_rings import new_key_ring
from fixtures.stored_journal import LostCluster, client_batch, key_of, placed

pytestmark = pytest.mark.wide

TOPIC = "confidential"
CREATE = f"aquifer topics create {TOPIC} --config diskless.enable=true --config diskless.mode=coordinator"
APPLY = "aquifer metadata rebuild --apply"


async def test_a_rebuild_after_a_rotation_needs_only_the_new_key(tmp_path, metadata_dsn):
    ring, values = new_key_ring(tmp_path / "keys"), [b"%d" % each for each in range(4)]
    encryption = {"key_ring_file": ring.path}
    async with ClusterWithCoordinator(tmp_path, metadata_dsn, encryption=encryption) as cluster:

        def objects():
            return sorted(cluster.store.glob("_aquifer/journal/*/*/0-*"), key=last_sequence)

        async def mirror_findings(exit_code):
            report = await cluster.json(f"aquifer scrub {TOPIC}", exit_code)
            return [each["problem"] for each in report["mirror_findings"]]

        async def mirrored():
            [shard] = (await GrpcJournalStore(cluster.channel).describe()).shards
            return objects() and last_sequence(objects()[-1]) >= shard.head.sequence

        await cluster.start(1)
        await cluster.json(CREATE)
        await cluster.wait_for_manifest(lambda each: each["topics"])
        for value in values[:3]:
            await cluster.produce(TOPIC, [value])
            await eventually(mirrored)
        topic_id = cluster.nodes[1].view.topic(TOPIC).topic_id
        for stored in (each.read_bytes() for each in objects()):
            assert stored.startswith(b"AQJM")
            assert topic_id.raw not in stored
            assert TOPIC.encode() not in stored

        assert await mirror_findings(0) == []
        path = objects()[-2]
        intact = path.read_bytes()
        path.write_bytes(objects()[-1].read_bytes())
        assert await mirror_findings(1) == ["corrupt"]
        path.unlink()
        assert await mirror_findings(1) == ["missing"]
        path.write_bytes(intact)
        await cluster.stop_all()

        ring.put("b")
        ring.activate("b")
        usage = (await cluster.json("aquifer keys usage a", exit_code=1))["usage"]
        count = len(objects())
        assert {each["kind"]: each["objects"] for each in usage}["journal"] == count
        assert (await cluster.json("aquifer keys rewrap a"))["mirror_objects_rewrapped"] == count
        await cluster.json("aquifer keys usage a")
        ring.remove("a", active="b")
        cluster.lose_disks(1)
        await cluster.lose_database()
        await cluster.restart_storage()

        [row] = (await cluster.json(f"{APPLY} --broker 2"))["journal"]["partitions"]
        assert (row["reordered_from"], row["next_offset"], row["gaps"]) == (None, 3, [])
        await cluster.start(2)
        assert await cluster.produce(TOPIC, values[3:]) == [3]
        assert await cluster.read(TOPIC, 4) == values
        assert await mirror_findings(0) == []


def last_sequence(path):
    return int(path.name.rpartition("-")[2])


async def test_a_rebuild_reads_plain_and_encrypted_objects_and_stops_without_a_key(
    tmp_path, metadata_dsn
):
    ring, partition = new_key_ring(tmp_path / "keys"), builders.topic_id_partition("t")
    with_ring = RecoverableCluster(tmp_path, metadata_dsn, encryption={"key_ring_file": ring.path})

    def bucket(cluster, session):
        return LostCluster(cluster.store, session.storage.address, session.storage.channel)

    async with RecoverableCluster(tmp_path, metadata_dsn) as plain, plain.session() as session:
        before = bucket(plain, session)
        before.write_manifest(partition)
        stored = await before.upload(partition, client_batch(), client_batch())
        entries = list(map(placed, stored, (0, 1), strict=True))
        await before.mirrored(partition, entries[0])

        async with with_ring as encrypting, encrypting.session() as other:
            after = bucket(encrypting, other)
            after.head = before.head
            await after.mirrored(partition, entries[1])
            names = set(await before.mirror.objects())
            with pytest.raises(PreconditionError, match=r"'a'.*no key ring") as refused:
                await plain.json(APPLY)
            assert refused.value.reason is ErrorReason.ENCRYPTION_KEY_UNAVAILABLE
            assert set(await before.mirror.objects()) == names

            await encrypting.json(APPLY)
            [chunk] = await GrpcJournalStore(encrypting.channel).chunks({key_of(partition): 0})
            assert list(split_entries(chunk.entries)) == entries

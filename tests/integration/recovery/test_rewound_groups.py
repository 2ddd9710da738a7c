"""A repeated rebuild moves groups back only as far as the objects that it finds require."""

import gzip
import json

import builders
import psycopg
import pytest
from aquifer_core.journal.logs import COORDINATED_FEATURE
from fixtures.metadata.cluster_calls import register
from fixtures.stack.journal_cluster import JournalCluster
from fixtures.stored_journal import LostCluster, client_batch, placed

pytestmark = pytest.mark.wide

T = builders.topic_id_partition("t")
APPLY = "aquifer metadata rebuild --apply"
_POSITIONS = """
SELECT "offset" FROM group_offset UNION ALL SELECT start_offset FROM share_state
UNION ALL SELECT (group_offsets -> 0 ->> 'offset')::bigint FROM deleted_topic
UNION ALL SELECT (share_states -> 0 ->> 'start_offset')::bigint FROM deleted_topic
"""


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with JournalCluster(tmp_path, metadata_dsn) as running:
        yield running


@pytest.fixture(params=["live", "in the trash"])
async def mirror(cluster, request):
    """The mirror objects of three records, which a consumer group and a share group have read."""
    async with cluster.session() as session:
        lost = LostCluster(cluster.store, session.storage.address, session.storage.channel)
        lost.write_manifest(T, group_offset=3)
        [path] = cluster.manifests()
        manifest = json.loads(gzip.decompress(path.read_bytes()))
        share = {"group_id": "s", "topic_id": manifest["topics"][0]["topic_id"], "partition": 0}
        positions = {
            "group_offsets": manifest.pop("group_offsets"),
            "share_states": [share | {"start_offset": 3, "ranges": []}],
        }
        manifest |= positions if request.param == "live" else {}
        path.write_bytes(gzip.compress(json.dumps(manifest).encode()))
        if request.param == "in the trash":
            lost.move_to_trash(**positions)
        stored = await lost.upload(T, *(client_batch(producer=1, sequence=n) for n in range(3)))
        yield [await lost.mirrored(T, placed(each, n)) for n, each in enumerate(stored)]


@pytest.fixture
def positions(metadata_dsn):
    def read():
        with psycopg.connect(metadata_dsn) as connection:
            return [offset for [offset] in connection.execute(_POSITIONS)]

    return read


async def test_groups_return_once_the_missing_object_has_arrived(cluster, mirror, positions):
    late = mirror[1].read_bytes()
    mirror[1].unlink()
    for _ in range(2):
        await cluster.json(APPLY, exit_code=1)
        assert positions() == [1, 1]

    mirror[1].write_bytes(late)
    for _ in range(2):
        await cluster.json(APPLY)
        assert positions() == [3, 3]


async def test_they_stay_before_records_that_a_sealed_attempt_has_appended(
    cluster, mirror, positions
):
    mirror[2].unlink()
    for _ in range(3):
        await cluster.json(APPLY)
        assert positions() == [2, 2]


async def test_a_share_group_stays_where_it_was_put_while_a_broker_ran(
    cluster, mirror, positions, metadata_dsn
):
    await cluster.json(APPLY)
    await register(cluster.stub, 1, features=[COORDINATED_FEATURE])
    with psycopg.connect(metadata_dsn) as connection:
        connection.execute("UPDATE broker SET alive = false")
        connection.execute("UPDATE share_state SET start_offset = 0")
        connection.execute(
            "UPDATE deleted_topic SET share_states = jsonb_set(share_states, '{0,start_offset}', '0')"
        )

    await cluster.json(f"{APPLY} --broker 1")

    assert positions() == [3, 0]

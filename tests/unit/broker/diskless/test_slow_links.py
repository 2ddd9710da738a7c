"""A link to storage that is slow but moves is not taken for a dead one, in virtual time."""

import asyncio

import pytest
from aquifer_broker.cluster.topic_kind import Sequencer
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.storage_probe import probe_storage
from aquifer_broker.diskless.store import PatientStore, ZonePreferringStore
from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.errors import UnavailableError
from fixtures.broker.producer_models import now_s
from fixtures.storage.slow_stores import PARTITION
from fixtures.virtual_loop import run_virtually

FILE = WalFileId(1, 1, 1, 1)
SECTIONS = [WalSection(PARTITION, [bytes(1 << 20)])]
NEVER = 3600


class Queue:
    """Stores one file after the other."""

    def __init__(self, file_s):
        self.stored = 0
        self._file_s, self._turn = file_s, asyncio.Lock()

    async def put(self, _file, _sections):
        async with self._turn:
            await asyncio.sleep(abs(self._file_s))
        if self._file_s < 0:
            raise UnavailableError("the store is down")
        self.stored += 1


@pytest.mark.parametrize(("file_s", "in_zone", "taken_s"), [(3, 8, 24), (NEVER, 0, 5)])
def test_a_zone_is_left_only_if_it_finishes_nothing(file_s, in_zone, taken_s):
    async def scenario():
        zone, others = Queue(file_s), Queue(0)
        store = ZonePreferringStore(zone, others)
        await asyncio.gather(*(store.put(FILE, SECTIONS) for _ in range(8)))
        assert (zone.stored, others.stored) == (in_zone, 8 - in_zone)
        assert now_s() == pytest.approx(taken_s, abs=0.01)

    run_virtually(scenario())


@pytest.mark.parametrize(
    ("file_s", "error"), [(1.5, None), (NEVER, TimeoutError), (-0.01, UnavailableError)]
)
@pytest.mark.parametrize("busy", Sequencer)
def test_a_probe_that_waits_behind_uploads_succeeds_with_them(file_s, error, busy):
    async def scenario():
        view, link = ClusterView(), Queue(file_s)
        configs = {"diskless.enable": "true", "diskless.mode": "coordinator"}
        topic = TopicInfo(topic_id=PARTITION.topic_id, name="t", partitions=(), configs=configs)
        view.apply(ClusterUpdate(version=1, cluster_id="c", topics=(topic,)))
        stores = {each: PatientStore(link) for each in Sequencer}
        uploads = asyncio.gather(
            *(stores[busy].put(FILE, SECTIONS) for _ in range(8)), return_exceptions=True
        )
        await asyncio.sleep(0.001)
        try:
            async with asyncio.timeout(2):
                await probe_storage(1, view, stores)
        except (TimeoutError, UnavailableError) as raised:
            return type(raised)
        finally:
            uploads.cancel()
            await asyncio.wait([uploads])
            uploads.exception()
        return None

    assert run_virtually(scenario()) is error

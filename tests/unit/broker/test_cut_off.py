"""What a broker concludes from the answers, or the silence, of other brokers."""

import asyncio
import random
from types import SimpleNamespace

import pytest
from aquifer_broker.app.exclusion import Exclusion
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.withdrawal import Dependency, Withdrawal
from aquifer_core.cluster_metadata.topology import ClusterUpdate, Endpoint, PartitionInfo, TopicInfo
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import KafkaUuid
from fixtures.broker.cluster_steps import new_process
from fixtures.virtual_loop import run_virtually

FINE, STUCK, SILENT, STOPPED = "is fine", "has the same fault", "is silent", "has stopped"


class Witness:
    """Implements `Peer` for broker 0."""

    def __init__(self, state):
        self._state = state

    async def request(self, *_):
        listed = [] if await self.call() else [SimpleNamespace(node_id=0)]
        return SimpleNamespace(cluster_id="c", brokers=listed)

    async def call(self, *_):
        if self._state == SILENT:
            await asyncio.Event().wait()
        if self._state == STOPPED:
            raise UnavailableError("refused") from ConnectionRefusedError()
        return b"works" if self._state == FINE else b""


def view_of(racks, isr=()):
    """Has a broker for each letter. With `isr`, broker 0 leads a classic partition."""
    view = ClusterView()
    endpoints = (Endpoint(listener="PLAINTEXT", host="127.0.0.1", port=1),)
    brokers = tuple(
        new_process(number, rack=rack, endpoints=endpoints) for number, rack in enumerate(racks)
    )
    partitions = (PartitionInfo(partition=0, replicas=isr, isr=isr, leader=0),) if isr else ()
    topic = TopicInfo(topic_id=KafkaUuid.random(), name="t", partitions=partitions)
    view.apply(ClusterUpdate(version=1, cluster_id="c", brokers=brokers, topics=(topic,)))
    return view


@pytest.mark.parametrize(
    ("racks", "witnesses", "isr", "has_homes", "refusing_s"),
    [
        ("a", [], (), True, []),
        ("ab", [FINE], (0,), True, [10, 60]),
        ("ab", [FINE], (0, 1), False, [10, 60]),
        ("ab", [FINE], (0,), False, []),
        ("ab", [STUCK], (0, 1), True, []),
        ("ab", [STOPPED], (0, 1), True, []),
        ("ab", [SILENT], (), True, [10, 60]),
        ("ab", [SILENT], (0,), True, [10]),
        ("aa", [SILENT], (0, 1), True, [10, 60]),
        ("aaab", [STUCK, STUCK, SILENT], (), True, [10, 60]),
        ("abc", [STUCK, SILENT], (0, 1), True, []),
        ("aaa", [STUCK, SILENT], (0, 1), True, []),
        ("a" * 10 + "bc" * 10, [STUCK] * 9 + [SILENT] * 20, (), True, [10, 60]),
    ],
)
def test_a_broker_without_metadata_refuses_clients_that_can_do_better(
    racks, witnesses, isr, has_homes, refusing_s
):
    """The lease of 7 s is not renewed for 70 s."""
    closed = []
    connection = SimpleNamespace(abort=lambda: closed.append(True))

    async def observe():
        now_s = asyncio.get_running_loop().time
        exclusion = Exclusion(
            node_id=0,
            view=view_of(racks, isr),
            servers=[SimpleNamespace(client_connections=lambda: [connection])],
            peer=lambda broker_id, _: Witness(witnesses[broker_id - 1]),
            is_lease_overdue=lambda share: 7 * share < now_s() < 70,
            has_homes=lambda: has_homes,
        )
        async with exclusion.loop:
            for time_s in (6, 10, 60, 75):
                await asyncio.sleep(time_s - now_s())
                assert exclusion.is_active == (time_s in refusing_s), time_s

    run_virtually(observe())
    assert len(closed) == bool(refusing_s)


@pytest.mark.parametrize("racks", ["aa", "ab", "aab"])
@pytest.mark.parametrize(("state", "refuses"), [(SILENT, True), (FINE, True), (STOPPED, False)])
def test_a_broker_that_had_lost_its_lease_may_have_taken_over(monkeypatch, racks, state, refuses):
    """One zone returns as the other is cut off, so that the latter never hears of it."""

    async def dial(*_):
        if state == STOPPED:
            raise ConnectionRefusedError
        await Witness(state).call()
        return None, SimpleNamespace(close=lambda: None)

    async def observe():
        view = view_of(racks)
        exclusion = Exclusion(
            node_id=0,
            view=view,
            servers=[],
            peer=lambda *_: Witness(STUCK),
            is_lease_overdue=lambda share: 7 * share < asyncio.get_running_loop().time(),
            has_homes=lambda: True,
        )
        view.apply(ClusterUpdate(version=2, removed_broker_ids=(len(racks) - 1,)))
        async with exclusion.loop:
            await asyncio.sleep(10)
            return exclusion.is_active

    monkeypatch.setattr(asyncio, "open_connection", dial)
    assert run_virtually(observe()) == refuses


@pytest.mark.parametrize("probe_s", [0, 60], ids=["refused", "silent"])
@pytest.mark.parametrize(
    ("witnesses", "fault_s", "withdraws"),
    [
        ([], 60, False),
        ([FINE], 5, True),
        ([SILENT, FINE, SILENT], 8, True),
        ([STUCK], 60, False),
        ([STOPPED], 60, False),
        ([SILENT], 7, False),
        ([SILENT], 14, True),
    ],
)
def test_a_broker_withdraws_unless_the_others_share_its_fault(
    witnesses, fault_s, withdraws, probe_s
):
    announced = []

    async def probe():
        if asyncio.get_running_loop().time() < fault_s:
            await asyncio.sleep(probe_s)
            raise UnavailableError("no route")

    async def observe():
        withdrawal = Withdrawal(
            {"storage service": Dependency(lambda: True, probe)},
            node_id=0,
            view=view_of("a" * (1 + len(witnesses))),
            peer=lambda broker_id, _: Witness(witnesses[broker_id - 1]),
            on_draining=lambda _: None,
        )
        withdrawal.announce = announced.append
        async with withdrawal.loop:
            await asyncio.sleep(fault_s + 20)

    run_virtually(observe())
    assert announced == [True, False] * withdraws


@pytest.mark.parametrize("quickest_s", [0.2, 1.0])
def test_a_store_that_is_equally_slow_for_all_withdraws_nobody(quickest_s):
    announced, chance = [], random.Random(1)

    async def probe():
        await asyncio.sleep(chance.uniform(quickest_s, 2.25))

    async def observe():
        witness = SimpleNamespace(call=lambda _, name: withdrawal.probe_for(0, name))
        withdrawal = Withdrawal(
            {"storage service": Dependency(lambda: True, probe)},
            node_id=0,
            view=view_of("aaaa"),
            peer=lambda *_: witness,
            on_draining=lambda _: None,
        )
        withdrawal.announce = announced.append
        async with withdrawal.loop:
            await asyncio.sleep(3600)

    run_virtually(observe())
    assert announced == []


@pytest.mark.parametrize(("refused_s", "announced"), [(1.2, []), (10, [True])])
def test_a_broker_that_reconnects_later_than_its_witness_stays(refused_s, announced):
    """After a service has started, each channel fails at once until its own backoff ends."""
    found = []

    async def observe():
        now_s = asyncio.get_running_loop().time

        async def probe():
            if now_s() < refused_s:
                raise UnavailableError("refused")

        withdrawal = Withdrawal(
            {"manager": Dependency(lambda: True, probe)},
            node_id=0,
            view=view_of("ab"),
            peer=lambda *_: Witness(FINE),
            on_draining=lambda _: None,
        )
        withdrawal.announce = found.append
        async with withdrawal.loop:
            await asyncio.sleep(3)

    run_virtually(observe())
    assert found == announced

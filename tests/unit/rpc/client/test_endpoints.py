from typing import Any, cast

from aquifer_rpc.client.endpoints import Endpoint, Endpoints, Health

NO_CHANNEL = cast(Any, None)


def endpoints(count: int, down_s=0.0, zone="") -> tuple[list[Endpoint], Endpoints]:
    members = [
        Endpoint(target=f"host-{n}:1", channel=NO_CHANNEL, health=Health.WORKING, zone="ab"[n % 2])
        for n in range(count)
    ]
    return members, Endpoints(members, down_s=down_s, zone=zone)


def test_a_key_has_one_order_and_all_endpoints_are_in_it() -> None:
    members, chosen = endpoints(5)

    first = chosen.order(b"key")

    assert chosen.order(b"key") == first
    assert {each.target for each in first} == {each.target for each in members}


def test_keys_are_spread_evenly() -> None:
    _, chosen = endpoints(4)
    counts: dict[str, int] = {}
    for number in range(4000):
        target = chosen.order(str(number).encode())[0].target
        counts[target] = counts.get(target, 0) + 1

    assert len(counts) == 4
    assert all(800 < count < 1200 for count in counts.values())


def test_only_the_keys_of_an_endpoint_that_is_down_move() -> None:
    members, chosen = endpoints(4)
    keys = [str(number).encode() for number in range(500)]
    before = {key: chosen.order(key)[0].target for key in keys}

    chosen.mark_down(members[2])
    after = {key: chosen.order(key)[0].target for key in keys}

    for key in keys:
        if before[key] == members[2].target:
            assert after[key] != members[2].target
        else:
            assert after[key] == before[key]


def test_an_endpoint_that_is_down_is_still_asked_last_and_comes_back() -> None:
    members, chosen = endpoints(2)
    chosen.mark_down(members[0])

    assert chosen.order(b"x")[-1] is members[0]

    chosen.mark_up(members[0])
    firsts = {chosen.order(str(number).encode())[0].target for number in range(50)}
    assert members[0].target in firsts


def test_without_a_key_the_endpoints_take_turns() -> None:
    _, chosen = endpoints(3)

    assert [chosen.order()[0].target for _ in range(6)] == [
        "host-1:1",
        "host-2:1",
        "host-0:1",
        "host-1:1",
        "host-2:1",
        "host-0:1",
    ]


def firsts(chosen):
    """The endpoints that calls with and without keys try first."""
    keys = [None] * 12 + [bytes([number]) for number in range(100)]
    return {chosen.order(key)[0] for key in keys}


def test_the_own_zone_is_preferred_while_one_of_its_replicas_works():
    members, chosen = endpoints(4, zone="a")
    assert firsts(chosen) == {members[0], members[2]}
    chosen.mark_down(members[0])
    assert firsts(chosen) == {members[2]}
    chosen.mark_down(members[2], Health.DOUBTFUL)
    assert firsts(chosen) == {members[1], members[3]}


def test_a_caller_in_a_zone_without_replicas_uses_all():
    members, chosen = endpoints(4, zone="c")
    assert firsts(chosen) == set(members)


def test_the_turns_of_an_avoided_replica_are_shared_evenly():
    members, chosen = endpoints(3)
    chosen.mark_down(members[0])
    assert [chosen.order()[0] for _ in range(12)].count(members[1]) == 6


def test_neither_time_nor_a_response_brings_a_replica_back():
    members, chosen = endpoints(2)
    chosen.mark_down(members[0])
    chosen.heard(members[0])
    assert firsts(chosen) == {members[1]}


def test_a_replica_that_keeps_failing_is_avoided_for_longer_but_not_for_good(monkeypatch):
    members, chosen = endpoints(2, down_s=5)
    now_s, held_s = 0, []
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    for worked_s in (1, 1, 1, 1, 1, 61):
        failed_s = now_s = now_s + worked_s
        chosen.mark_down(members[0])
        while members[0] not in firsts(chosen):
            now_s += 1
            chosen.mark_up(members[0])
        held_s.append(now_s - failed_s)
    assert held_s == [5, 10, 20, 30, 30, 5]

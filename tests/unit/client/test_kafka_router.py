"""Which brokers the router asks, and what becomes of their failures."""

import asyncio

import pytest
from aquifer_client.kafka.brokers import UnreachableError
from aquifer_client.kafka.router import Router, RouterLimits
from aquifer_core.errors import PermissionDeniedError, UnauthenticatedError, UnavailableError

A, B, C = (("broker", port) for port in (1, 2, 3))
SILENCE = object()


class Brokers:
    """Each address has a response, an error or `SILENCE`."""

    def __init__(self, outcomes, *, timeout_s=60, **limits):
        self.outcomes, self.asked = outcomes, []
        self.router = Router(self._ask, outcomes, timeout_s, RouterLimits(**limits))

    async def _ask(self, address, _request):
        self.asked.append(address)
        if (outcome := self.outcomes[address]) is SILENCE:
            await asyncio.Event().wait()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


async def test_a_silent_broker_delays_nobody_and_the_one_that_answered_is_then_asked_alone():
    brokers = Brokers({A: SILENCE, B: "b", C: "c"}, max_tried_at_once=2)

    assert [await brokers.router.ask_any("metadata") for _ in range(2)] == ["b", "b"]
    assert brokers.asked == [A, B, B]

    brokers.outcomes[B], brokers.asked = UnreachableError("gone"), []
    assert await brokers.router.ask_any("metadata") == "c"
    assert brokers.asked == [B, A, C]


async def test_a_refusal_is_reported_rather_than_an_unreachable_broker():
    brokers = Brokers({A: UnreachableError("gone"), B: UnauthenticatedError("wrong password")})

    with pytest.raises(UnauthenticatedError):
        await brokers.router.ask_any("metadata")


async def test_every_key_gets_a_result_and_a_broker_that_fails_gets_no_further_part():
    failure, no_leader, parts = UnreachableError("gone"), UnavailableError("no leader"), []

    async def ask(address, keys):
        parts.append(keys)
        if 3 in keys:
            raise failure
        return {key: address for key in keys if key != 7}

    places = dict.fromkeys(range(1, 6), A) | {6: B, 7: B, 8: no_leader}
    router = Brokers({}, max_keys_per_request=2).router

    assert await router.at_brokers(places, ask, if_omitted="omitted") == {
        **dict.fromkeys((1, 2), A),
        **dict.fromkeys((3, 4, 5), failure),
        6: B,
        7: UnavailableError("omitted"),
        8: no_leader,
    }
    assert sorted(parts) == [[1, 2], [3, 4], [6, 7]]


@pytest.mark.parametrize(("timeout_s", "attempts"), [(60, 2), (0, 1)])
async def test_only_unavailable_keys_are_located_again_and_only_until_the_timeout(
    timeout_s, attempts
):
    moved, denied, located = UnavailableError("moved"), PermissionDeniedError("denied"), []
    answers = {A: {"stays": 1, "moves": moved, "secret": denied}, B: {"moves": 2}}

    async def locate(keys):
        located.append(keys)
        return dict.fromkeys(keys, A if len(located) == 1 else B)

    async def ask(address, _keys):
        return answers[address]

    results = await Brokers({}, timeout_s=timeout_s).router.routed(answers[A], locate, ask)

    assert located == [["stays", "moves", "secret"], ["moves"]][:attempts]
    assert results == {"stays": 1, "moves": 2 if timeout_s else moved, "secret": denied}

"""Finds the brokers of a Kafka cluster, and sends each request to the brokers that it concerns.

A *key* is what a request asks about, such as a partition or a group. `Results` maps each key to its
result or its error.
"""

import asyncio
import itertools
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.runtime.backoff import Backoff

from aquifer_client.kafka import reads
from aquifer_client.kafka.brokers import Address, UnreachableError, Untyped

if TYPE_CHECKING:
    from kio.schema.metadata.v12.response import MetadataResponse

type Results[K, V] = dict[K, V | AquiferError]
"""The result or the error of each key. A key is what a request asks about, such as a partition or a group."""

type AskAbout[K, V] = Callable[[Address, list[K]], Awaitable[Results[K, V]]]
"""Asks one broker about some keys."""

_BACKOFF: Final = Backoff.between(0.05, 1.0)
_OMITTED: Final = "a broker's response is incomplete; see its log"


class AskAt(Protocol):
    """Sends one request to an address, as `Connections.ask` does."""

    async def __call__(self, address: Address, request: str, **fields: Untyped) -> Untyped:
        """Returns the response, or raises `AquiferError`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RouterLimits:
    """How much a router sends at a time. The defaults are no limits.

    Attributes:
        max_tried_at_once: The brokers that get the same request while the router looks for one that answers.
        max_brokers_at_once: The brokers that are asked about their own keys at the same time.
    """

    max_tried_at_once: int = sys.maxsize
    max_brokers_at_once: int = sys.maxsize
    max_keys_per_request: int = sys.maxsize


class Router:
    """Routes requests to the brokers behind one listener. Every request goes through `ask`.

    Attributes:
        ask: Sends a request to the broker at an address.
        timeout_s: The time after which `retrying` starts no further attempt.
        brokers: The live brokers by id, as of the last `describe`.
        cluster_id: The id in the response to the last `describe`.
        responsive: The broker that last answered `ask_any`.
    """

    def __init__(
        self, ask: AskAt, bootstrap: Iterable[Address], timeout_s: float, limits: RouterLimits
    ) -> None:
        self.ask = ask
        self.timeout_s = timeout_s
        self.brokers: dict[int, Address] = {}
        self.cluster_id: str | None = None
        self.responsive: Address | None = None
        self._bootstrap = list(bootstrap)
        self._limits = limits

    def addresses(self) -> list[Address]:
        """Returns all known addresses, in the order in which `ask_any` tries them."""
        known = (self.responsive, *self._bootstrap, *self.brokers.values())
        return list(dict.fromkeys(filter(None, known)))

    def forget_responsive(self) -> None:
        """Makes the next `ask_any` try several brokers at once, without waiting for the one that answered last."""
        self.responsive = None

    async def ask_any(self, request: str, **fields: Untyped) -> Untyped:
        """Sends a request that any broker can answer, and returns the first response.

        The broker that answered last is tried alone. If it fails, the others are tried in
        concurrent groups. If all fail, one of their errors is raised.
        """

        async def ask(address: Address) -> tuple[Address, Untyped]:
            return address, await self.ask(address, request, **fields)

        failures: list[AquiferError] = []
        for addresses in self._address_groups():
            tasks = [asyncio.create_task(ask(address)) for address in addresses]
            try:
                for done in asyncio.as_completed(tasks):
                    try:
                        self.responsive, response = await done
                    except AquiferError as error:
                        failures.append(error)
                    else:
                        return response
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
        # An error from a broker that was reached is more informative than an `UnreachableError`.
        raise min(failures, key=lambda error: isinstance(error, UnreachableError))

    async def describe(self, names: Iterable[str] | None) -> MetadataResponse:
        """Asks any broker about some topics, or all for None, and updates `brokers` and `cluster_id`."""
        response = await reads.metadata(self.ask_any, names)
        self.cluster_id = response.cluster_id
        self.brokers = {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        return response

    async def at_brokers[K, V](
        self,
        places: Mapping[K, Address | AquiferError],
        ask: AskAbout[K, V],
        *,
        if_omitted: str = _OMITTED,
    ) -> Results[K, V]:
        """Asks each broker about its keys, without a retry. Every key gets a result or an error.

        Args:
            places: The address of each key's broker, or the error that says why the key has none.
            if_omitted: The text of the `UnavailableError` for a key that `ask` returns nothing for.
        """
        keys_by_place: defaultdict[Address | AquiferError, list[K]] = defaultdict(list)
        for key, place in places.items():
            keys_by_place[place].append(key)
        slots = asyncio.Semaphore(self._limits.max_brokers_at_once)

        async def ask_at(place: Address | AquiferError, keys: list[K]) -> Results[K, V]:
            if isinstance(place, AquiferError):
                return dict.fromkeys(keys, place)
            async with slots:
                return _with_every_key(keys, await self._ask_in_parts(place, keys, ask), if_omitted)

        answers = await gather_all(itertools.starmap(ask_at, keys_by_place.items()))
        return {key: result for answer in answers for key, result in answer.items()}

    async def routed[K, V](
        self,
        keys: Collection[K],
        locate: Callable[[list[K]], Awaitable[Results[K, Address]]],
        ask: AskAbout[K, V],
    ) -> Results[K, V]:
        """Asks about each key at the leader or coordinator that `locate` finds, and retries until the timeout.

        Each retry locates its keys again, because they may have moved.
        """

        async def attempt(pending: list[K]) -> Results[K, V]:
            return await self.at_brokers(await locate(pending), ask)

        return await self.retrying(keys, attempt)

    async def retrying[K, V](
        self, keys: Collection[K], attempt: Callable[[list[K]], Awaitable[Results[K, V]]]
    ) -> Results[K, V]:
        """Repeats an attempt with the keys that were unavailable, until the timeout has passed.

        An error that the attempt raises is the result of each of its keys.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self.timeout_s
        results: Results[K, V] = {}
        pending, failures = list(keys), 0
        while pending:
            try:
                results |= _with_every_key(pending, await attempt(pending), _OMITTED)
            except AquiferError as error:
                results |= dict.fromkeys(pending, error)
            pending = [key for key in pending if isinstance(results[key], UnavailableError)]
            if not pending or loop.time() >= deadline_s:
                break
            failures += 1
            await asyncio.sleep(_BACKOFF.delay_s(failures))
        return results

    def _address_groups(self) -> list[list[Address]]:
        """Splits the addresses into groups that are tried at once. The broker that answered last is tried alone."""
        first = [[self.responsive]] if self.responsive else []
        others = [address for address in self.addresses() if address != self.responsive]
        size = self._limits.max_tried_at_once
        return first + [others[start : start + size] for start in range(0, len(others), size)]

    async def _ask_in_parts[K, V](
        self, address: Address, keys: list[K], ask: AskAbout[K, V]
    ) -> Results[K, V]:
        """Asks a broker about its keys, in consecutive requests of at most `max_keys_per_request` keys.

        If a request fails, its error is the result of its keys and of all keys not yet sent.
        """
        results: Results[K, V] = {}
        size = self._limits.max_keys_per_request
        for start in range(0, len(keys), size):
            try:
                results |= await ask(address, keys[start : start + size])
            except AquiferError as error:
                return results | dict.fromkeys(keys[start:], error)
        return results


def _with_every_key[K, V](keys: list[K], results: Results[K, V], if_omitted: str) -> Results[K, V]:
    """Returns the results of exactly these keys, with an `UnavailableError` for each key that has none."""
    omitted = UnavailableError(if_omitted)
    return {key: results.get(key, omitted) for key in keys}

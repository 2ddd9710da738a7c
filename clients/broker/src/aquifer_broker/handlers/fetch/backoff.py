"""Server-side backoff for consumers whose fetches keep failing."""

import asyncio
from contextlib import suppress
from typing import Final

from aquifer_core.runtime.backoff import Backoff

from aquifer_broker.protocol.dispatch import Call, Handler
from aquifer_broker.protocol.messages.fetch import replica_id_of
from aquifer_broker.protocol.messages.requests import FetchRequest
from aquifer_broker.protocol.messages.responses import FetchResponse

_BACKOFF: Final = Backoff.between(0.01, 0.5, jitter=0.2)


class FetchBackoff:
    """Delays consecutive Fetch responses that carry an error or a throttle time, and no records.

    The Java consumer repeats a failed fetch at once, and librdkafka ignores throttle times. The
    first failure is not delayed, so clients learn of a leader change promptly. Followers are never
    delayed, because acks=all on their healthy partitions waits for them.
    """

    def __init__(
        self, fetch: Handler[FetchRequest, FetchResponse], backoff: Backoff = _BACKOFF
    ) -> None:
        self._fetch = fetch
        self._backoff = backoff

    async def __call__(self, call: Call[FetchRequest]) -> FetchResponse:
        """Serves the fetch, and delays its response if the consumer's previous fetch also failed.

        The time that the fetch took counts towards the delay. A response that is only throttled is
        delayed by its throttle time at most. The delay ends early when the client's long polls are
        ended, as on a disconnect.
        """
        started_s = asyncio.get_running_loop().time()
        response = await self._fetch(call)
        if replica_id_of(call.body) >= 0:  # The fetch comes from a follower.
            return response
        client = call.client
        partitions = [
            partition for topic in response["responses"] for partition in topic["partitions"]
        ]
        failed = any(partition["error_code"] for partition in partitions)
        throttle_s = response.get("throttle_time", 0) / 1000
        is_healthy = not failed and not throttle_s
        if is_healthy or any(partition.get("records") for partition in partitions):
            client.failed_fetches = 0
            return response
        if client.failed_fetches and not client.long_polls_ended:
            delay_s = self._backoff.delay_s(client.failed_fetches)
            if not failed:
                delay_s = min(delay_s, throttle_s)
            ends_early = asyncio.Event()
            unwatch = client.watch(ends_early.set)
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(started_s + delay_s):
                        await ends_early.wait()
            finally:
                unwatch()
        client.failed_fetches += 1
        return response

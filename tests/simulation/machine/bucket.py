"""The tests' bucket on the world's clock, with what the storage service asks of a back end."""

import asyncio

from aquifer_core.errors import AquiferError, RemoteStorageUnavailableError
from aquifer_storage.adapters.request_record import RequestTotals
from fixtures.storage.simulated_bucket import BucketAccess, SimulatedBucket

from simulation.machine.world import Pipe, Process, world

STORE_HOST = "10.8.0.2"
FOREIGN_KEY = f"theirs-{'B' * 21}A/0/{0:020}-{'C' * 21}A.log"
"""Another plugin's object, which looks like a segment without a manifest."""
_READ_TIMEOUT_S = 30


class Bucket(SimulatedBucket):
    @property
    def now_ms(self):
        return int(world.wall_s() * 1000)


class Store(BucketAccess):
    backend, speed, max_latency_s = "s3", None, 0.04

    def __init__(self, bucket, fault_rate):
        super().__init__(bucket, fault_rate)
        self.totals = RequestTotals(self.backend)
        self._remote = Process("store", STORE_HOST)

    async def step(self, action):
        if world.is_cut(world.running.host, STORE_HOST):
            return await self._step_across_cut(action)
        return await super().step(action)

    async def check(self):
        if world.is_cut(world.running.host, STORE_HOST):
            await self._step_across_cut(lambda: None)

    async def _step_across_cut(self, action):
        """Makes a request that takes effect when it arrives, even if its sender has given up by then."""
        process, answers = world.running, asyncio.Queue()

        def serve():
            try:
                answer = action()
            except AquiferError as error:
                answer = error
            Pipe(self._remote, process).send(answers.put_nowait, answer)

        Pipe(process, self._remote).send(serve)
        try:
            async with asyncio.timeout(_READ_TIMEOUT_S):
                answer = await answers.get()
        except TimeoutError:
            raise RemoteStorageUnavailableError("no answer came") from None
        if isinstance(answer, AquiferError):
            raise answer
        return answer

    async def is_stamped(self, key):
        return await super().is_stamped(key) and key != FOREIGN_KEY

    async def store_time_ms(self):
        return self.bucket.now_ms

    async def surcharges(self, _kept_key, _deleted_key):
        return {}

    async def lifecycle_rules(self, _kept_key):
        return ()

    async def upload_keys(self, prefix):
        for key, _ in list(self.bucket.uploads.values()):
            if key.startswith(prefix):
                yield key

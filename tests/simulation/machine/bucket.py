"""The tests' bucket on the world's clock, with what the storage service asks of a back end."""

from aquifer_storage.adapters.request_record import RequestTotals
from fixtures.storage.simulated_bucket import BucketAccess, SimulatedBucket

from simulation.machine.world import world


class Bucket(SimulatedBucket):
    @property
    def now_ms(self):
        return int(world.wall_s() * 1000)


class Store(BucketAccess):
    backend, speed, max_latency_s = "s3", None, 0.04

    def __init__(self, bucket, fault_rate):
        super().__init__(bucket, fault_rate)
        self.totals = RequestTotals(self.backend)

    async def store_time_ms(self):
        return self.bucket.now_ms

    async def surcharges(self, _kept_key, _deleted_key):
        return {}

    async def upload_keys(self, prefix):
        for key, _ in list(self.bucket.uploads.values()):
            if key.startswith(prefix):
                yield key

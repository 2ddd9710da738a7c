"""The current code on a copy of a release's data set."""

import asyncio
import base64
import io
import shutil
from contextlib import asynccontextmanager

import psycopg
from aquifer_standalone.backends import Backends, Database, Store
from aquifer_standalone.stack import FREE_REQUESTS, Stack, StackSettings
from fixtures.forking.processes import forked
from fixtures.stack.admin_command import AdminCommand
from minio.deleteobjects import DeleteObject
from stored.settings import BROKER_PROPERTIES, BROKERS, GRACE_S, key_ring

# A link's source is gone, so it cannot say that it has no ACLs.
_UNPROTECTED = {"aquifer.allow.unprotected.copies": "true"}


class RestoredCluster:
    """A database, a bucket and a folder that can be filled from a data set, and the stack that runs on them."""

    def __init__(self, data_set, root, dsn, s3, bucket):
        self.data_set, self.root = data_set, root
        self._dsn, self._s3, self._bucket = dsn, s3, bucket
        self._metadata = {
            "AQUIFER_METADATA_DATABASE__DSN": dsn,
            "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": str(GRACE_S),
        }
        self._stack = None

    @property
    def bootstrap(self):
        return self._stack.bootstrap

    @property
    def aquifer(self):
        names = filter(self._stack.runs, ("metadata", "storage", "manager"))
        return AdminCommand(**{name: self._stack.address(name) for name in names})

    def address(self, name):
        return self._stack.address(name)

    def load_database(self):
        with psycopg.connect(self._dsn) as connection:
            connection.execute(self.data_set.database)

    def lose_database(self):
        with psycopg.connect(self._dsn) as connection:
            connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")

    def sealed_login(self):
        with psycopg.connect(self._dsn) as connection:
            [(_, link, *_)] = connection.execute("SELECT * FROM link")
        return base64.b64decode(link["sealed_properties"])

    def load_bucket(self):
        """Replaces all objects."""
        client, user_metadata = self._s3.client(), self.data_set.user_metadata
        listing = client.list_objects(self._bucket, recursive=True)
        doomed = [DeleteObject(each.object_name) for each in listing]
        assert not list(client.remove_objects(self._bucket, doomed))

        for key, data in self.data_set.objects.items():
            body = io.BytesIO(data)
            client.put_object(self._bucket, key, body, len(data), metadata=user_metadata[key])

    def load_disks(self):
        """Replaces the folders of the brokers and the manager."""
        for folder in (*self.root.glob("broker-*/"), *self.root.glob("manager")):
            shutil.rmtree(folder)
        self.data_set.extract_disks(self.root)

    async def migrate(self):
        log = self.root / "migrate.log"
        options = {"env": self._metadata, "stdout": log, "stderr": log}
        async with forked("aquifer_metadata", "migrate", **options) as process:
            assert await process.wait() == 0, await asyncio.to_thread(log.read_text)

    @asynccontextmanager
    async def running(self, *, brokers=BROKERS, metadata_topic=False):
        """Without brokers, only the metadata and storage services run."""
        storage = key_ring(self.root / "keys") | {
            "AQUIFER_STORAGE_BACKEND": "s3",
            "AQUIFER_STORAGE_S3__ENDPOINT": self._s3.endpoint,
            "AQUIFER_STORAGE_S3__SECURE": str(self._s3.secure),
            "AQUIFER_STORAGE_S3__ACCESS_KEY": self._s3.access_key,
            "AQUIFER_STORAGE_S3__SECRET_KEY": self._s3.secret_key,
            "AQUIFER_STORAGE_S3__BUCKET": self._bucket,
        }
        topic = {"remote.log.metadata.topic.num.partitions": "2"} if metadata_topic else {}
        settings = StackSettings(
            data_dir=self.root,
            brokers=brokers,
            backends=Backends(store=Store.EXISTING, database=Database.EXISTING),
            metadata_topic=metadata_topic,
            storage=storage,
            metadata=self._metadata,
            broker=BROKER_PROPERTIES | FREE_REQUESTS | _UNPROTECTED | topic,
        )
        async with Stack(settings) as self._stack:
            yield

"""Finds the bytes of records in the bucket and on the brokers' disks."""

import functools
import re

from simulation.ledger import TOKEN

_REWRITTEN = re.compile(rb'"generation": [1-9]')


@functools.cache
def tokens_in(data):
    return frozenset(TOKEN.findall(data))


class Places:
    def __init__(self, cluster):
        self._cluster, self._objects = cluster, cluster.bucket.objects

    def objects(self, token):
        """The keys of the objects that have a record."""
        prefixes = ("wal/", f"{token[1:].partition(b'#')[0].decode()}-")
        named = (key for key in self._objects if key.startswith(prefixes))
        return [key for key in named if token in tokens_in(self._objects[key][0])]

    def segments(self, token):
        """The keys of the whole segments outside the trash that have a record."""
        return [key for key in self.objects(token) if self._manifest(key)]

    def is_merged(self, token):
        return any(_REWRITTEN.search(self._manifest(key)) for key in self.segments(token))

    def is_tiered(self, token):
        return any(key.endswith(".log") for key in self.objects(token))

    def is_on_disk(self, log, token):
        folders = map(self._cluster.folder, self._cluster.disks)
        files = (file for each in folders for file in each.glob(f"{log.name}-*/*.log"))
        return any(token in file.read_bytes() for file in files)

    def _manifest(self, key):
        return self._objects.get(key.removesuffix(".log") + ".manifest", (b"",))[0]

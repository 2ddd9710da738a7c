"""The bucket as a test sees it: which records its segments hold, and objects that can be taken away and put back."""

import io
import json
import threading
from contextlib import suppress
from typing import NamedTuple

from aquifer_standalone.stack import BUCKET
from history.operations.ledger import tokens_in
from minio.error import S3Error

MANIFESTS, MIRROR = "_aquifer/clusters/", "_aquifer/journal/"


class Stored(NamedTuple):
    key: str
    tag: str
    data: bytes
    stamps: dict


class Segment(NamedTuple):
    """One whose objects are all there."""

    topic: str
    partition: int
    end: int
    objects: list
    tokens: set


class Bucket:
    """Its methods block."""

    def __init__(self, cluster):
        self._target = cluster.s3.target
        self._known = {}
        self._own = threading.local()

    @property
    def _client(self):
        """A client has one connection, so each thread gets its own."""
        if not hasattr(self._own, "client"):
            self._own.client = self._target.client()
        return self._own.client

    def objects(self, prefix=""):
        """By key. Each version is downloaded once."""
        found = {}
        for each in self._client.list_objects(BUCKET, prefix, recursive=True):
            key = each.object_name
            with suppress(S3Error):
                if (key, each.etag) not in self._known:
                    self._known[key, each.etag] = self._download(key, each.etag)
                found[key] = self._known[key, each.etag]
        return found

    def remove(self, stored):
        self._client.remove_object(BUCKET, stored.key)

    def put(self, stored):
        data = io.BytesIO(stored.data)
        self._client.put_object(BUCKET, stored.key, data, len(stored.data), metadata=stored.stamps)

    def _download(self, key, tag):
        with self._client.get_object(BUCKET, key) as answer:
            headers = {name.lower(): value for name, value in answer.headers.items()}
            stamps = {
                name: value for name, value in headers.items() if name.startswith("x-amz-meta-")
            }
            return Stored(key, tag, answer.read(), stamps)


def segments_in(objects):
    found = []
    for key, manifest in objects.items():
        if key.startswith("_") or not key.endswith(".manifest"):
            continue
        document, stem = json.loads(manifest.data), key.removesuffix("manifest")
        keys = [f"{stem}log", key, *[f"{stem}indexes"] * ("bundle" not in document)]
        if "metadata" in document and objects.keys() >= set(keys):
            parts = [objects[each] for each in keys]
            topic, partition = document["metadata"]["topic"], int(key.split("/")[1])
            found.append(
                Segment(
                    topic,
                    partition,
                    document["metadata"]["end_offset"] + 1,
                    parts,
                    tokens_in(parts[0].data),
                )
            )
    return found

"""The readers of segment manifests, chunk tables, custom metadata and cluster manifests.

The first byte of the input selects the reader. Checksums are repaired, and the input is also tried as it is.

Invariant: a reader returns a value or raises the error that it documents. A value survives a round
trip, and a segment's manifest can be sent in a listing.
"""

import gzip
import hashlib
import json
import struct
import uuid
from dataclasses import replace
from pathlib import Path

from aquifer_core.errors import (
    CorruptDataError,
    CorruptIndexError,
    CorruptSegmentError,
    InvalidRequestError,
    PreconditionError,
)
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.indexes.remote_log_index import (
    REMOTE_LOG_INDEX_ENTRY_BYTES,
    RemoteLogIndex,
)
from aquifer_metadata.adapters.postgres.recovery import manifest as cluster
from aquifer_rpc.convert import stored_segment_to_pb
from aquifer_storage.domain.manifest.codec import decode_manifest, encode_abandoned, encode_manifest
from aquifer_storage.domain.manifest.custom_metadata import (
    decode_chunks,
    decode_location,
    encode_chunks,
)
from aquifer_storage.domain.manifest.model import BundlePart
from aquifer_storage.domain.object_key import SegmentKeys

MEMORY_BYTES = 4 << 20

_GOLDEN = Path(__file__).parents[1] / "golden/storage"
_MANIFESTS = {
    path.parts[-5]: decode_manifest(path.read_bytes(), "key")
    for path in sorted(_GOLDEN.rglob("*.manifest"))
}
_SMALL = _MANIFESTS["plain_small"]
_KEYS = SegmentKeys(log="l", indexes="i", manifest="m")
_CLUSTER = cluster.ClusterManifest.model_validate(
    {
        "format": 1,
        "cluster_id": "c",
        "version": 7,
        "next_producer_id": 1000,
        "brokers": [1, 2],
        "topics": [
            {
                "topic_id": uuid.UUID(int=1),
                "name": "t",
                "configs": {"retention.ms": "1"},
                "partitions": [
                    {"partition": 0, "replicas": [1, 2], "log_start_offset": None}
                    | {"leader_epoch": 1, "partition_epoch": 2}
                ],
            }
        ],
        "excluded_topic_ids": [uuid.UUID(int=2)],
        "broker_configs": [{"name": "", "configs": {"a": "b"}}],
        "group_states": [{"group_id": "g", "version": 1, "document": "{}"}],
        "share_states": [
            {"group_id": "s", "topic_id": uuid.UUID(int=1), "partition": 0}
            | {"start_offset": 3, "ranges": [(3, 4, 1, True)]}
        ],
    }
)


def seeds():
    for manifest in _MANIFESTS.values():
        document = json.loads(encode_manifest(manifest))
        del document["checksum"]
        yield b"\0" + json.dumps(document, indent=1).encode()
    yield b"\0" + encode_abandoned("failed")
    table = _SMALL.parts[BundlePart.REMOTE_LOG_INDEX]
    yield b"\1" + _SMALL.bundle[table.position : table.position + table.size_bytes]
    yield b"\2" + _SMALL.custom_metadata
    yield b"\2" + _MANIFESTS["plain"].custom_metadata
    yield b"\3" + gzip.decompress(cluster.encode(_CLUSTER))
    yield b"\3" + cluster.encode(_CLUSTER)


def check(data):
    read, repaired = _READERS[sum(data[:1]) % len(_READERS)]
    return read(data[1:]) | read(repaired(data[1:]))


def _segment(data):
    try:
        manifest = decode_manifest(data, "key")
    except CorruptSegmentError, PreconditionError:
        return False
    if manifest is not None:
        assert decode_manifest(encode_manifest(manifest), "key") == manifest
        stored_segment_to_pb(manifest.stored_segment(_KEYS, len(data))).SerializeToString()
    return True


def _with_sha256(data):
    digest = hashlib.sha256(data).hexdigest()
    return data.removesuffix(b"\n}") + f',\n "checksum": "{digest}"\n}}'.encode()


def _chunk_table(data):
    try:
        table = RemoteLogIndex.parse(data)
    except CorruptIndexError:
        return False
    assert RemoteLogIndex.parse(table.encode()).entries == table.entries
    for number, entry in enumerate(table.entries):
        assert table.find_by_position(table.start_position(number)) == number
        assert table.find_by_offset(entry.last_offset) == number
    return True


def _with_entry_crcs(data):
    size = REMOTE_LOG_INDEX_ENTRY_BYTES
    entries = (data[at : at + size] for at in range(0, len(data), size))
    return b"".join(each[:4] + struct.pack(">I", crc32c(each[8:])) + each[8:] for each in entries)


def _custom_metadata(data):
    metadata = replace(_SMALL.metadata, custom_metadata=data[:128])
    location, table = decode_location(data), decode_chunks(metadata)
    assert location is None or location.encode() == data
    assert table is None or encode_chunks(metadata, table) in (metadata.custom_metadata, None)
    return location is not None or table is not None


def _with_segment_crc(data):
    crc = crc32c(data[5:], crc32c(_SMALL.metadata.segment_id.id.raw))
    return data[:1] + struct.pack(">I", crc) + data[5:]


def _cluster(data):
    try:
        manifest = cluster.decode(data)
    except CorruptDataError, InvalidRequestError:
        return False
    assert cluster.decode(cluster.encode(manifest)) == manifest
    return True


_READERS = (
    (_segment, _with_sha256),
    (_chunk_table, _with_entry_crcs),
    (_custom_metadata, _with_segment_crc),
    (_cluster, lambda data: gzip.compress(data, 1, mtime=0)),
)

"""Encodes and decodes segment manifests as JSON whose last field is a checksum.

The *bundle* is a segment's indexes, concatenated. It is either inside the manifest or an object of
its own. The *envelope* holds an encrypted segment's wrapped data key. The *origin* of a segment
that was restored from the trash is the deleted segment whose data objects it uses.

A manifest's key may instead hold a small *mark*, which has no checksum. It says that the copy
failed, or that a restored segment uses the data.
"""

import base64
import hashlib
import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Final

from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import AquiferError, CorruptSegmentError, ErrorReason, PreconditionError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata, SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState

from aquifer_storage.domain.manifest.json_fields import JsonFields
from aquifer_storage.domain.manifest.model import BundlePart, Manifest, PartLocation, StoredLog
from aquifer_storage.domain.transform.envelope import Envelope, WrappedKey

FORMAT_VERSION: Final = 4
"""The newest readable version. A manifest gets the lowest version that describes its segment."""
LARGEST_MARK_BYTES: Final = 512
"""Size threshold: failed-copy markers are smaller, manifests larger."""
_WITHOUT_BUNDLE: Final = 1
_WITH_BUNDLE: Final = 2
_COMPACTED: Final = 3
"""The version of compacted segments, with or without a bundle. No reader may take one for a full copy."""
_RESTORED: Final = 4
"""The version of segments restored from the trash, with or without a bundle. Their data is not
beside the manifest, and their marks are not those of failed copies.
"""
_MAX_BUNDLE_BYTES: Final = (1 << 31) - 1
_MAX_LOG_BYTES: Final = 1 << 62
"""The sizes of a segment's objects must add up within 64 bits."""
_ABANDONED: Final = "abandoned"
_BUNDLE: Final = "bundle"
_REWRITE: Final = "rewrite"
_OWNER: Final = "owner"
_ORIGIN: Final = "origin"
_RESTORED_AS: Final = "restored_as"
_ENCRYPTION: Final = "encryption"
"""The last field of manifests that were written without a checksum."""
_CHECKSUM: Final = "checksum"
_END: Final = b"\n}"


def encode_manifest(manifest: Manifest) -> bytes:
    """Encodes a manifest with the lowest format version that can describe it.

    Equal manifests give equal bytes.
    """
    log = manifest.log
    bundle = manifest.bundle
    if manifest.origin:
        version = _RESTORED
    elif manifest.metadata.is_compacted:
        version = _COMPACTED
    else:
        version = _WITHOUT_BUNDLE if bundle is None else _WITH_BUNDLE
    document: dict[str, object] = {
        "format_version": version,
        "writer_version": manifest.writer_version,
        "metadata": _metadata_document(manifest.metadata),
        "log": {
            "original_bytes": log.original_bytes,
            "stored_bytes": log.stored_bytes,
            "sha256": log.sha256,
            "chunk_count": log.chunk_count,
            "codec": log.codec,
        },
        "indexes": {
            str(part): {
                "position": location.position,
                "size_bytes": location.size_bytes,
                "sha256": location.sha256,
            }
            for part, location in manifest.parts.items()
        },
        _ENCRYPTION: _encryption_document(manifest.encryption),
    }
    if (owner := manifest.owner) is not None:
        document[_OWNER] = _owner_document(owner)
    if (origin := manifest.origin) is not None:
        partition = origin.topic_id_partition
        document[_ORIGIN] = {
            "topic_id": str(partition.topic_id),
            "topic": partition.topic,
            "partition": partition.partition,
            "segment_id": str(origin.id),
        }
    if bundle is not None:
        document[_BUNDLE] = base64.b64encode(bundle).decode()
    return _checksummed(document)


def with_envelope(data: bytes, envelope: Envelope) -> bytes:
    """Replace only the envelope of an encoded manifest, preserving unknown fields."""
    document = json.loads(data)
    document.pop(_CHECKSUM, None)
    document[_ENCRYPTION] = _encryption_document(envelope)
    return _checksummed(document)


def encode_abandoned(reason: str) -> bytes:
    """Encodes the mark that a failed copy writes at the manifest's key before cleaning up.

    The mark fails any other copy of the segment id. Such a copy could otherwise write its manifest
    after the clean-up has checked for one, and before it deletes the data.
    """
    return _dumped({"format_version": _WITHOUT_BUNDLE, _ABANDONED: reason})


def encode_restored(target: str) -> bytes:
    """Encodes the mark beside data that a restored segment uses.

    `target` is the restored segment's manifest key, without the store's prefix.
    """
    return _dumped({"format_version": _RESTORED, _RESTORED_AS: target})


def restored_as(data: bytes) -> str | None:
    """Return the target of a mark of `encode_restored`; None for anything else."""
    with suppress(CorruptSegmentError):
        if _RESTORED_AS.encode() in data[:64]:
            return JsonFields.parse(data, "mark").text(_RESTORED_AS)
    return None


def decode_manifest(data: bytes, key: str) -> Manifest | None:
    """Decode a manifest; None for the mark of a failed copy, or of data that was restored elsewhere.

    Raises:
        CorruptSegmentError: the document is malformed or contradicts itself.
        PreconditionError: a newer version wrote it.
    """
    fields = JsonFields.parse(data, f"manifest {key}")
    # Only marks and older manifests may lack a checksum, and each of those ends with a known
    # field. Any other last field may be a checksum whose name is damaged.
    if fields.has(_CHECKSUM):
        if not _is_intact(data, fields.sha256(_CHECKSUM)):
            raise CorruptSegmentError(f"manifest {key} does not match its checksum")
    elif fields.names()[-1:] not in ([_ENCRYPTION], [_ABANDONED], [_RESTORED_AS]):
        raise CorruptSegmentError(
            f"manifest {key} has an unexpected field in place of its checksum"
        )
    version = fields.integer("format_version", minimum=1)
    if version > FORMAT_VERSION:
        raise PreconditionError(
            f"manifest {key} has format version {version}; this service reads up to {FORMAT_VERSION}",
            reason=ErrorReason.SCHEMA_MISMATCH,
            metadata={"found": str(version), "expected": str(FORMAT_VERSION)},
        )
    if fields.has(_ABANDONED) or fields.has(_RESTORED_AS):
        return None
    try:
        parts = _decode_parts(fields.fields("indexes"))
        # Version 1 never has the bundle inside, version 2 always has, and later versions may have.
        has_bundle = version == _WITH_BUNDLE or (version >= _COMPACTED and fields.has(_BUNDLE))
        return Manifest(
            metadata=_decode_metadata(fields.fields("metadata")),
            log=_decode_log(fields.fields("log")),
            parts=parts,
            bundle=_decode_bundle(fields, parts) if has_bundle else None,
            writer_version=fields.text("writer_version"),
            encryption=_decode_encryption(fields),
            owner=_decode_owner(fields.fields(_OWNER)) if fields.has(_OWNER) else None,
            origin=_decode_id(fields.fields(_ORIGIN)) if version == _RESTORED else None,
        )
    except CorruptSegmentError:
        raise
    except AquiferError as error:
        raise CorruptSegmentError(f"manifest {key}: {error.message}") from error


def _metadata_document(metadata: RemoteLogSegmentMetadata) -> dict[str, object]:
    partition = metadata.topic_id_partition
    custom = metadata.custom_metadata
    return {
        "topic_id": str(partition.topic_id),
        "topic": partition.topic,
        "partition": partition.partition,
        "segment_id": str(metadata.segment_id.id),
        "start_offset": metadata.start_offset,
        "end_offset": metadata.end_offset,
        "broker_id": metadata.broker_id,
        "max_timestamp_ms": metadata.max_timestamp_ms,
        "event_timestamp_ms": metadata.event_timestamp_ms,
        "segment_size_bytes": metadata.segment_size_bytes,
        "segment_leader_epochs": {
            str(epoch): offset for epoch, offset in metadata.segment_leader_epochs.items()
        },
        "state": metadata.state.name,
        "custom_metadata": None if custom is None else custom.hex(),
        "txn_index_empty": metadata.txn_index_empty,
        **({} if metadata.rewrite is None else {_REWRITE: _encode_rewrite(metadata.rewrite)}),
    }


def _decode_id(fields: JsonFields) -> RemoteLogSegmentId:
    partition = TopicIdPartition(
        topic_id=KafkaUuid.parse(fields.text("topic_id")),
        topic=fields.text("topic"),
        partition=fields.int32("partition"),
    )
    return RemoteLogSegmentId(partition, KafkaUuid.parse(fields.text("segment_id")))


def _decode_metadata(fields: JsonFields) -> RemoteLogSegmentMetadata:
    epochs = fields.fields("segment_leader_epochs")
    return RemoteLogSegmentMetadata(
        segment_id=_decode_id(fields),
        start_offset=fields.integer("start_offset"),
        end_offset=fields.integer("end_offset"),
        broker_id=fields.int32("broker_id"),
        max_timestamp_ms=fields.integer("max_timestamp_ms"),
        event_timestamp_ms=fields.integer("event_timestamp_ms"),
        segment_size_bytes=fields.integer("segment_size_bytes"),
        segment_leader_epochs={
            epochs.key_as_integer(key): epochs.integer(key) for key in epochs.names()
        },
        state=fields.member("state", RemoteLogSegmentState),
        custom_metadata=fields.hex_or_none("custom_metadata"),
        txn_index_empty=fields.boolean("txn_index_empty"),
        rewrite=_decode_rewrite(fields.fields(_REWRITE)) if fields.has(_REWRITE) else None,
    )


def _encode_rewrite(rewrite: SegmentRewrite) -> dict[str, int]:
    return {key: value for key, value in asdict(rewrite).items() if value or key != "erased_after"}


def _decode_rewrite(fields: JsonFields) -> SegmentRewrite:
    return SegmentRewrite(
        generation=fields.integer("generation", minimum=0),
        merges=fields.int32("merges", minimum=0),
        oldest_timestamp_ms=fields.integer("oldest_timestamp_ms"),
        deleted_below=fields.integer("deleted_below"),
        compacted_below=fields.integer("compacted_below"),
        next_horizon_ms=fields.integer("next_horizon_ms"),
        erased_after=fields.integer("erased_after") if fields.has("erased_after") else 0,
    )


def _owner_document(owner: SegmentOwner) -> dict[str, object]:
    document: dict[str, object] = {"cluster_id": owner.cluster_id, "external": owner.external}
    if owner.restored_for:
        document |= {"restored_for": owner.restored_for, "restored_from": owner.restored_from}
    return document


def _decode_owner(fields: JsonFields) -> SegmentOwner:
    is_restored = fields.has("restored_for")
    return SegmentOwner(
        cluster_id=fields.text("cluster_id"),
        external=fields.boolean("external"),
        restored_for=fields.text("restored_for") if is_restored else "",
        restored_from=fields.text("restored_from") if is_restored else "",
    )


def _decode_log(fields: JsonFields) -> StoredLog:
    return StoredLog(
        original_bytes=fields.integer("original_bytes", minimum=0),
        stored_bytes=fields.integer("stored_bytes", minimum=0, maximum=_MAX_LOG_BYTES),
        sha256=fields.sha256("sha256"),
        chunk_count=fields.int32("chunk_count", minimum=0),
        codec=fields.text("codec"),
    )


def _decode_parts(fields: JsonFields) -> dict[BundlePart, PartLocation]:
    """Decode the locations of the parts; parts that this version does not know are left out."""
    known = {str(part) for part in BundlePart}
    parts = {}
    for name in fields.names():
        location = fields.fields(name)
        if name in known:
            parts[BundlePart(name)] = PartLocation(
                position=location.integer("position", minimum=0, maximum=_MAX_BUNDLE_BYTES),
                size_bytes=location.integer("size_bytes", minimum=0, maximum=_MAX_BUNDLE_BYTES),
                sha256=location.sha256("sha256"),
            )
    if BundlePart.REMOTE_LOG_INDEX not in parts:
        raise CorruptSegmentError(f"{fields.where} has no remote log index")
    return parts


def _decode_bundle(fields: JsonFields, parts: Mapping[BundlePart, PartLocation]) -> bytes:
    """Returns the bundle that is inside a manifest, after checking that every part fits in it."""
    # Only manifests of the first format may lack a checksum, and they have no bundle inside.
    if not fields.has(_CHECKSUM):
        raise CorruptSegmentError(f"{fields.where} has no checksum")
    bundle = fields.base64(_BUNDLE)
    for part, location in parts.items():
        if location.position + location.size_bytes > len(bundle):
            raise CorruptSegmentError(
                f"{fields.where}: {part} reaches past the {len(bundle)} bytes of the index bundle"
            )
    return bundle


def _encryption_document(envelope: Envelope | None) -> dict[str, str] | None:
    if envelope is None:
        return None
    return {
        "cipher": envelope.cipher,
        "key_id": envelope.key.key_id,
        "wrapping": envelope.key.algorithm,
        "wrapped_key": envelope.key.data.hex(),
    }


def _decode_encryption(fields: JsonFields) -> Envelope | None:
    """Returns the envelope in a manifest's fields, or None if the segment is not encrypted."""
    if fields.is_null(_ENCRYPTION):
        return None
    envelope = fields.fields(_ENCRYPTION)
    wrapped = WrappedKey(
        key_id=envelope.text("key_id"),
        algorithm=envelope.text("wrapping"),
        data=envelope.hex("wrapped_key"),
    )
    return Envelope(cipher=envelope.text("cipher"), key=wrapped)


def _dumped(document: Mapping[str, object]) -> bytes:
    return json.dumps(document, indent=1).encode()


def _checksummed(document: Mapping[str, object]) -> bytes:
    """Encode a document and append its SHA-256 as the last field."""
    plain = _dumped(document)
    return plain.removesuffix(_END) + _end_with(hashlib.sha256(plain).hexdigest())


def _is_intact(data: bytes, checksum: str) -> bool:
    end = _end_with(checksum)
    plain = data.removesuffix(end) + _END
    return data.endswith(end) and hashlib.sha256(plain).hexdigest() == checksum


def _end_with(checksum: str) -> bytes:
    return f',\n "{_CHECKSUM}": "{checksum}"'.encode() + _END

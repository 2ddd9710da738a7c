"""Data keys of segments: new ones for copies, unwrapped ones for reads.

Each encrypted segment has a random *data key*. The *envelope* in its manifest holds that key,
wrapped (encrypted) with a key of the key ring. New envelopes use the ring's *active* key. A
*transform* compresses and encrypts one segment's data, and reverses both.
"""

import secrets

from aquifer_core.concurrency.loading_cache import LoadingCache
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.ids import KafkaUuid
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.ports import KeyRing, KeyWrapper
from aquifer_storage.domain.transform.chunk_transform import SegmentTransform
from aquifer_storage.domain.transform.cipher import SegmentCipher
from aquifer_storage.domain.transform.envelope import (
    CIPHER,
    DATA_KEY_BYTES,
    Envelope,
    WrappedKey,
    key_unavailable,
)
from aquifer_storage.domain.transform.zstd_codec import NO_CODEC


def require_ring[Ring: KeyWrapper](ring: Ring | None, key: WrappedKey, what: str) -> Ring:
    """Return the ring that is needed to read `what`, or raise `PreconditionError` if there is none."""
    if ring is None:
        raise key_unavailable(
            key.key_id,
            f"{what} is encrypted with key {key.key_id!r}, and this service has no key ring",
        )
    return ring


class SegmentTransforms:
    """Creates segment transforms, with an LRU cache of unwrapped data keys."""

    def __init__(self, key_ring: KeyRing | None, options: StorageOptions) -> None:
        self.key_ring = key_ring
        self._options = options
        self._ciphers: LoadingCache[tuple[KafkaUuid, bytes], SegmentCipher] = LoadingCache(
            options.data_key_cache_entries
        )

    @property
    def encryption(self) -> str:
        """Encryption of new segments."""
        return NO_CODEC if self.key_ring is None else CIPHER

    def is_identity(self, topic: str) -> bool:
        """Whether all copies of a log of this topic are byte-identical when stored."""
        return self.key_ring is None and self._options.of_topic(topic).codec == NO_CODEC

    async def begin(self, metadata: RemoteLogSegmentMetadata) -> SegmentTransform:
        """Return the transform of a new copy, with a new data key.

        Raises:
            PreconditionError: the active key cannot be used.
        """
        segment_id = metadata.segment_id.id
        topic = self._options.of_topic(metadata.topic_id_partition.topic)
        cipher = envelope = None
        if self.key_ring is not None:
            data_key = secrets.token_bytes(DATA_KEY_BYTES)
            envelope = Envelope(key=await self.key_ring.wrap(data_key))
            cipher = SegmentCipher(data_key, segment_id)
        return SegmentTransform(
            segment_id=segment_id,
            cipher=cipher,
            envelope=envelope,
            codec=topic.codec,
            level=topic.zstd_level,
        )

    async def envelope_of(self, transform: SegmentTransform) -> Envelope | None:
        """Returns the envelope for a finished copy's manifest, wrapped with the currently active key.

        A copy may take hours, and the key that was active at its start may have been retired
        because no manifest named it. Returns None if the segment is not encrypted.

        Raises:
            PreconditionError: The active key cannot be used.
        """
        initial_envelope, cipher, ring = transform.envelope, transform.cipher, self.key_ring
        if initial_envelope is None or cipher is None or ring is None:
            return initial_envelope
        if await ring.active_key_id() == initial_envelope.key.key_id:
            return initial_envelope
        return Envelope(key=await ring.wrap(cipher.data_key))

    async def open(self, segment_id: KafkaUuid, envelope: Envelope | None) -> SegmentTransform:
        """Return the transform that reads a segment.

        Raises:
            PreconditionError: the key that wrapped the segment's data key is missing.
        """
        if envelope is None:
            return SegmentTransform(segment_id=segment_id)
        cipher = await self._ciphers.get(
            (segment_id, envelope.key.data), lambda: self._load(segment_id, envelope)
        )
        return SegmentTransform(segment_id=segment_id, cipher=cipher, envelope=envelope)

    async def unwrap(self, segment_id: KafkaUuid, envelope: Envelope) -> bytes:
        """Return a segment's data key.

        Raises:
            PreconditionError: the key that wrapped it is missing, or the cipher is not known.
        """
        if envelope.cipher != CIPHER:
            raise PreconditionError(
                f"segment {segment_id} is encrypted with {envelope.cipher!r}; this service supports {CIPHER!r}",
                reason=ErrorReason.SCHEMA_MISMATCH,
                metadata={"found": envelope.cipher, "expected": CIPHER},
            )
        return await self.ring_for(segment_id, envelope).unwrap(envelope.key)

    def ring_for(self, segment_id: KafkaUuid, envelope: Envelope) -> KeyRing:
        """Return the key ring, or raise `PreconditionError` if none is configured."""
        return require_ring(self.key_ring, envelope.key, f"segment {segment_id}")

    async def close(self) -> None:
        """Cancel the work in flight."""
        await self._ciphers.close()
        if self.key_ring is not None:
            await self.key_ring.close()

    async def _load(self, segment_id: KafkaUuid, envelope: Envelope) -> SegmentCipher:
        return SegmentCipher(await self.unwrap(segment_id, envelope), segment_id)

"""Manifests with a valid checksum and values that no writer stores."""

import hashlib
import json
from pathlib import Path

import pytest
from aquifer_core.errors import CorruptSegmentError
from aquifer_storage.domain.manifest.codec import decode_manifest

(GOLDEN,) = (Path(__file__).parents[3] / "golden/storage/plain_small").rglob("*.manifest")


@pytest.mark.parametrize(
    ("section", "field", "value"),
    [
        ("metadata", "partition", 2**31),
        ("metadata", "broker_id", -(2**31) - 1),
        ("metadata", "segment_leader_epochs", {str(2**31): 100}),
        ("metadata", "topic", "\ud800"),
        ("log", "chunk_count", 2**31),
        ("log", "stored_bytes", 2**63 - 1),
    ],
    ids=ascii,
)
def test_value_that_would_fail_a_whole_listing_makes_one_segment_corrupt(section, field, value):
    document = json.loads(GOLDEN.read_bytes())
    del document["checksum"]
    document[section][field] = value
    document["checksum"] = hashlib.sha256(json.dumps(document, indent=1).encode()).hexdigest()
    with pytest.raises(CorruptSegmentError, match=field):
        decode_manifest(json.dumps(document, indent=1).encode(), "key")

"""Small writes that bypass minio are as safe as the others: anything unusual is repeated in the usual way."""

import pytest
from aquifer_core.errors import AquiferError
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.domain.ports import Written
from fixtures.faulty_s3 import Fault

DATA = b"a small file"


@pytest.fixture
async def store(behind_proxy, faulty_s3):
    """It has seen the store confirm a checksum."""
    opened = behind_proxy(retry_timeout_s=1)
    assert await opened.create("first", DATA) is Written.CONFIRMED
    faulty_s3.requests.clear()
    return opened


async def test_a_write_is_one_direct_request_and_replaces_nothing(store, faulty_s3, monkeypatch):
    monkeypatch.setattr(S3ObjectStore, "_create", None)
    assert await store.create("a b/ü", DATA) is Written.CONFIRMED
    assert await store.create("a b/ü", b"other") is Written.NOT
    assert faulty_s3.requests == {"put_object": 2}
    assert await store.get("a b/ü") == DATA


@pytest.mark.parametrize(
    ("fault", "outcome"),
    [
        (Fault(status=503), Written.CONFIRMED),
        (Fault(error_in_200=True), Written.CONFIRMED),
        (Fault(sent_wrong_at=3), Written.CONFIRMED),
        (Fault(lost=True), Written.YES),
        (Fault(wrong_checksums=True), Written.YES),
        (Fault(without_checksums=True), Written.YES),
    ],
    ids=["refused", "error in 200", "damaged", "lost", "wrong checksum", "no checksum"],
)
async def test_an_unusual_response_confirms_nothing(store, faulty_s3, fault, outcome):
    faulty_s3.fail("put_object", fault=fault, times=1)
    assert await store.create("key", DATA) is outcome
    assert faulty_s3.requests["put_object"] == 2
    assert await store.get("key") == DATA


async def test_a_refusal_has_the_stores_reason(store, faulty_s3):
    faulty_s3.fail("put_object", fault=Fault(status=403, code="AccessDenied"))
    with pytest.raises(AquiferError, match="AccessDenied"):
        await store.create("key", DATA)

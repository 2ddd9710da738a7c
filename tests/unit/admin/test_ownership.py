"""Which cluster a rebuild restores from a shared key prefix, and which topics it takes."""

import pytest
from aquifer.storage.v1.cluster_manifest_service_pb2 import ListManifestsResponse, StoredManifest
from aquifer_admin.recovery.ownership import choose_cluster, classify
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import InvalidRequestError

OURS, THEIRS = (SegmentOwner(cluster_id=each) for each in "ab")
OUR_KAFKA, THEIR_KAFKA = (SegmentOwner(cluster_id=each, external=True) for each in "ab")


def listing(manifests="", records=""):
    stored = [StoredManifest(cluster_id=each, sequence=1, modified_ms=1) for each in manifests]
    return ListManifestsResponse(manifests=stored, owned_cluster_ids=list(records))


@pytest.mark.parametrize(
    ("store", "named", "expected"),
    [
        (listing("ab"), {OURS}, "own"),
        (listing("ab"), {THEIRS}, "foreign"),
        (listing("a"), {THEIR_KAFKA}, "unproven"),
        (listing("a"), {OUR_KAFKA}, "unproven"),
        (listing("a"), set(), "unproven"),
        (listing("b"), set(), "unproven"),
        (listing(records="ab"), set(), "unproven"),
        (listing(), set(), "own"),
        (listing("b"), {OUR_KAFKA}, "own"),
    ],
)
def test_a_topic_that_is_not_in_the_manifest(store, named, expected):
    found = classify(["t"], store, {"t": named}, cluster_id="a", restored_ids=())
    assert found == {"t": expected}


@pytest.mark.parametrize("named", [set(), {THEIRS}, {THEIR_KAFKA}])
def test_a_topic_in_the_manifest_is_own_whoever_copied_it(named):
    found = classify(["t"], listing("ab"), {"t": named}, cluster_id="a", restored_ids=["t"])
    assert found == {"t": "own"}


@pytest.mark.parametrize(
    ("store", "named", "wanted", "expected"),
    [
        (listing(), set(), None, ""),
        (listing("a", "ab"), {THEIR_KAFKA}, None, "a"),
        (listing("a"), {THEIR_KAFKA}, "b", "b"),
        (listing(records="a"), set(), None, "a"),
    ],
)
def test_the_cluster_is_chosen(store, named, wanted, expected):
    assert choose_cluster(store, {"t": named}, current_id="", wanted_id=wanted) == expected


@pytest.mark.parametrize(("named", "wanted"), [({OURS}, None), (set(), "c")])
def test_a_neighbours_manifest_is_not_taken_for_lack_of_another(named, wanted):
    with pytest.raises(InvalidRequestError, match="--cluster-id"):
        choose_cluster(listing("b"), {"t": named}, current_id="", wanted_id=wanted)

"""Decides which cluster a rebuild restores, and which stored topics belong to that cluster.

Clusters may share a bucket and key prefix. A segment's owner is the cluster that wrote it. The
owner is `external` if it is Apache Kafka, and not Aquifer's own broker nodes.
"""

from collections.abc import Collection, Mapping
from collections.abc import Set as AbstractSet
from enum import StrEnum

from aquifer.storage.v1.cluster_manifest_service_pb2 import ListManifestsResponse
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import InvalidRequestError

from aquifer_admin.output.values import as_time

Owners = Mapping[str, AbstractSet[SegmentOwner]]


class Ownership(StrEnum):
    """Whether a stored topic belongs to the cluster that is restored."""

    OWN = "own"
    """The topic is recovered, unless it is known to be deleted."""
    UNPROVEN = "unproven"
    """The topic's segments are recorded, but it becomes a topic only if a broker has its log."""
    FOREIGN = "foreign"
    """Another cluster's broker nodes copied it. It is left alone."""


def choose_cluster(
    listing: ListManifestsResponse, owners: Owners, *, current_id: str, wanted_id: str | None
) -> str:
    """Returns the id of the cluster to restore; empty if the store names none.

    `wanted_id` is the operator's choice. Without it, the candidates are the store's clusters of
    broker nodes. If there are none, they are the Apache Kafka clusters, and failing that, the
    clusters that have only an owner record. `current_id`, the cluster that runs on the database, is
    chosen if it is a candidate. Otherwise there must be at most one candidate.

    Raises:
        InvalidRequestError: The cluster is ambiguous, or the store does not know `wanted_id`.
    """
    newest_manifest_ms = {
        manifest.cluster_id: manifest.modified_ms for manifest in reversed(listing.manifests)
    }
    segment_owners = {owner for topic_owners in owners.values() for owner in topic_owners}
    node_clusters = {
        *newest_manifest_ms,
        *listing.journal_cluster_ids,
        *(owner.cluster_id for owner in segment_owners if not owner.external),
    }
    candidates = (
        node_clusters
        or {owner.cluster_id for owner in segment_owners}
        or set(listing.owned_cluster_ids)
    )
    known = _cluster_ids(listing, owners)
    if wanted_id is None and current_id in candidates:
        return current_id
    if wanted_id is None and len(candidates) <= 1:
        return min(candidates, default="")
    if wanted_id is not None and wanted_id in known:
        return wanted_id
    choices = ", ".join(
        f"{name} (written {as_time(newest_manifest_ms[name])})"
        if name in newest_manifest_ms
        else f"{name} (no manifest)"
        for name in sorted(known)
    )
    raise InvalidRequestError(
        f"--cluster-id must name a cluster in the object store: {choices or 'there is none'}"
    )


def classify(
    topic_ids: Collection[str],
    listing: ListManifestsResponse,
    owners: Owners,
    *,
    cluster_id: str,
    restored_ids: Collection[str],
) -> dict[str, Ownership]:
    """The ownership of each stored topic.

    Args:
        topic_ids: Topics that have segments in the store.
        listing: The store's manifests and owner records.
        owners: The owners that each topic's segments name.
        cluster_id: The cluster being restored.
        restored_ids: Its topics according to its manifest or database.
    """
    # A segment names this cluster in one of two ways: as broker nodes, or as Apache Kafka.
    as_nodes, as_kafka = (
        SegmentOwner(cluster_id=cluster_id, external=external) for external in (False, True)
    )
    # Whether anything shows that the cluster has had broker nodes.
    has_nodes = (
        bool(restored_ids)
        or any(manifest.cluster_id == cluster_id for manifest in listing.manifests)
        or cluster_id in listing.journal_cluster_ids
        or any(as_nodes in named_owners for named_owners in owners.values())
    )
    has_topic_list = bool(restored_ids or listing.manifests)
    # Stored by 0.1.0: a bucket with neither cluster manifests nor owners.
    is_only_cluster = not has_topic_list and _cluster_ids(listing, owners) <= {cluster_id}

    def ownership(topic_id: str) -> Ownership:
        topic_owners = owners.get(topic_id, frozenset())
        if topic_id in restored_ids or as_nodes in topic_owners:
            return Ownership.OWN
        # The broker nodes of another cluster have written segments of the topic.
        if any(not owner.external for owner in topic_owners):
            return Ownership.FOREIGN
        # Apache Kafka's segments are the cluster's own only if it has no broker nodes. Segments
        # without an owner are its own only if the bucket shows no other cluster.
        is_own = (as_kafka in topic_owners and not has_nodes) if topic_owners else is_only_cluster
        return Ownership.OWN if is_own else Ownership.UNPROVEN

    return {topic_id: ownership(topic_id) for topic_id in topic_ids}


def _cluster_ids(listing: ListManifestsResponse, owners: Owners) -> set[str]:
    return {
        *listing.owned_cluster_ids,
        *listing.journal_cluster_ids,
        *(manifest.cluster_id for manifest in listing.manifests),
        *(owner.cluster_id for named_owners in owners.values() for owner in named_owners),
    }

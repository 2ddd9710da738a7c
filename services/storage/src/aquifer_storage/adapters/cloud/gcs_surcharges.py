"""Finds the costly settings and the lifecycle rules of a bucket of Google Cloud Storage.

`Surcharges` have a description of each setting that is on, and None for each that cannot be read.
The parameter `once` holds the library's options for a request without retries.
"""

from collections.abc import Mapping
from typing import Any, Final

from google.api_core.exceptions import ClientError
from google.cloud.storage import Blob, Bucket

from aquifer_storage.domain.maintenance.store_check import FOLDER
from aquifer_storage.domain.ports import LifecycleRule, Surcharge, Surcharges

_WITH_MINIMUM_DURATION: Final = frozenset({"NEARLINE", "COLDLINE", "ARCHIVE"})
_REPLICATED: Final = frozenset({"dual-region", "multi-region"})
# Aquifer's current objects meet none of these conditions.
_OF_OTHER_OBJECTS: Final = frozenset(
    {"daysSinceNoncurrentTime", "noncurrentTimeBefore", "daysSinceCustomTime", "customTimeBefore"}
)


def gcs_surcharges(
    bucket: Bucket, kept_key: str, deleted_key: str, once: Mapping[str, Any]
) -> Surcharges:
    """Returns the bucket's costly settings.

    Credentials that cover only objects may be unable to read the bucket's settings. So two test
    objects are examined as well: `kept_key` was just written, and `deleted_key` was just deleted.
    """
    kept = bucket.blob(kept_key)
    kept.reload(**once)
    found = {
        **_of_bucket(Bucket(bucket.client, bucket.name), once),
        **_of_kept(kept),
        **_of_deleted(bucket, deleted_key, once),
    }
    if Surcharge.VERSIONING not in found:
        # Versioning may have been on earlier. Listing the first 1000 versions is enough to tell,
        # because they include objects that Aquifer replaces often.
        prefix = kept_key.rpartition(FOLDER)[0]  # Aquifer's key prefix.
        first_versions = bucket.client.list_blobs(
            bucket, 1000, prefix=prefix, versions=True, **once
        )
        if any(version.time_deleted for version in first_versions):
            found[Surcharge.VERSIONING] = (
                "the bucket has versions from the time when versioning was enabled"
            )
    return found


def gcs_lifecycle_rules(bucket: Bucket, once: Mapping[str, Any]) -> list[LifecycleRule] | None:
    """Returns the rules that delete current objects; None if the role may not read the rules.

    Rules that change the storage class are harmless, because every class is readable at once. Rules
    that apply only to noncurrent versions, or to objects with a custom time, are left out too.
    """
    settings = Bucket(bucket.client, bucket.name)
    try:
        settings.reload(**once)
    except ClientError:
        return None
    rules: list[LifecycleRule] = []
    for rule in settings.lifecycle_rules:
        if rule["action"]["type"] != "Delete":
            continue
        condition = rule["condition"]
        is_for_old_versions = not condition.get("isLive", True) or condition.get("numNewerVersions")
        if is_for_old_versions or not _OF_OTHER_OBJECTS.isdisjoint(condition):
            continue
        text = f"a lifecycle rule deletes objects with the condition {condition}"
        prefixes = condition.get("matchesPrefix") or [""]  # The empty prefix matches all keys.
        rules += [LifecycleRule(text, prefix) for prefix in prefixes]
    return rules


def _of_bucket(bucket: Bucket, once: Mapping[str, Any]) -> Surcharges:
    """Returns the costly settings in the bucket's own configuration.

    If the credentials may not read the configuration, three settings are reported as unknown
    (None). The caller's test objects reveal the other settings.
    """
    try:
        bucket.reload(**once)
    except ClientError:
        return dict.fromkeys((Surcharge.SOFT_DELETE, Surcharge.REDUNDANCY, Surcharge.FOLDERS))
    found = {}
    if bucket.versioning_enabled:
        found[Surcharge.VERSIONING] = "the bucket has versioning enabled"
    if kept_s := int(bucket.soft_delete_policy.retention_duration_seconds or 0):
        found[Surcharge.SOFT_DELETE] = f"soft delete keeps objects for {kept_s / 86_400:g} days"
    if bucket.storage_class in _WITH_MINIMUM_DURATION:
        found[Surcharge.STORAGE_CLASS] = f"the default storage class is {bucket.storage_class}"
    if bucket.retention_period or bucket.default_event_based_hold:
        found[Surcharge.OBJECT_LOCK] = "the bucket has a retention policy or a default hold"
    if bucket.location_type in _REPLICATED:
        found[Surcharge.REDUNDANCY] = f"the bucket is {bucket.location_type}"
    if bucket.hierarchical_namespace_enabled:
        found[Surcharge.FOLDERS] = "the bucket has a hierarchical namespace"
    return found


def _of_kept(kept: Blob) -> Surcharges:
    found = {}
    if kept.storage_class in _WITH_MINIMUM_DURATION:
        found[Surcharge.STORAGE_CLASS] = f"new objects get the storage class {kept.storage_class}"
    if kept.retention_expiration_time or kept.event_based_hold:
        found[Surcharge.OBJECT_LOCK] = "a new object is under a retention policy or a hold"
    return found


def _of_deleted(bucket: Bucket, key: str, once: Mapping[str, Any]) -> Surcharges:
    """Returns the costly settings that the remains of the deleted test object `key` reveal.

    It deletes any old version of that object that it finds.
    """
    found = {}
    for version in list(bucket.client.list_blobs(bucket, prefix=key, versions=True, **once)):
        if version.time_deleted:
            found[Surcharge.VERSIONING] = "the bucket has versioning enabled"
            version.delete(**once)
    try:
        listed = list(bucket.client.list_blobs(bucket, prefix=key, soft_deleted=True, **once))
    except ClientError:  # This listing fails in a bucket without soft delete, for example.
        return found
    if any(blob.soft_delete_time for blob in listed):
        found[Surcharge.SOFT_DELETE] = "soft delete keeps deleted objects"
    return found

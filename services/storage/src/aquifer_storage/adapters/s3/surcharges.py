"""The costly settings and the lifecycle rules of an S3 bucket."""

from collections.abc import Container, Mapping
from typing import Final
from xml.etree import ElementTree

from minio.error import MinioException, S3Error

from aquifer_storage.adapters.s3.minio_internals import BucketRequests
from aquifer_storage.domain.ports import LifecycleRule, Surcharge, Surcharges

_WITH_MINIMUM_DURATION: Final = frozenset(
    {"STANDARD_IA", "ONEZONE_IA", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"}
    | {"NEARLINE", "COLDLINE", "ARCHIVE"}  # Google's, through its S3 API
)
_UNREADABLE_CLASSES: Final = frozenset({"GLACIER", "DEEP_ARCHIVE"})


def s3_surcharges(bucket: BucketRequests, head: Mapping[str, str], prefix: str) -> Surcharges:
    """Reads the headers of a new object, which need no permission on the bucket, and then the bucket's rules."""
    found: dict[Surcharge, str | None] = dict.fromkeys(_invisible(head))
    is_versioned = head.get("x-amz-version-id", "null") != "null"
    if is_versioned:
        found[Surcharge.VERSIONING] = "the bucket has versioning enabled"
    elif (earlier := _earlier_versions(bucket, prefix)) != "":
        found[Surcharge.VERSIONING] = earlier
    if (kind := head.get("x-amz-storage-class", "")) in _WITH_MINIMUM_DURATION:
        found[Surcharge.STORAGE_CLASS] = f"new objects get the storage class {kind}"
    # S3 offers the other two only with versioning.
    if until := head.get("x-amz-object-lock-retain-until-date"):
        found[Surcharge.OBJECT_LOCK] = f"a new object is locked until {until}"
    elif (rules := _configuration(bucket, "object-lock")) is None:
        found |= {Surcharge.OBJECT_LOCK: None} if is_versioned else {}
    elif rules.find(".//{*}DefaultRetention/{*}Mode") is not None:
        found[Surcharge.OBJECT_LOCK] = "the bucket's Object Lock has a default retention"
    if "x-amz-replication-status" in head:
        found[Surcharge.REPLICATION] = "new objects are replicated"
    elif (rules := _configuration(bucket, "replication")) is None:
        found |= {Surcharge.REPLICATION: None} if is_versioned else {}
    elif any(status.text == "Enabled" for status in rules.iterfind("{*}Rule/{*}Status")):
        found[Surcharge.REPLICATION] = "the bucket has a replication rule"
    return found


def s3_lifecycle_rules(
    bucket: BucketRequests, head: Mapping[str, str]
) -> list[LifecycleRule] | None:
    """Finds the rules that expire or archive current objects; None if that is unknown.

    The headers of a new object show a rule that expires it even to credentials that may not read the rules.
    """
    # A store that does not implement the request may have rules in an API of its own.
    document = _configuration(bucket, "lifecycle", absent=(404,))
    if document is not None and "lifecycle" in document.tag.rpartition("}")[2].lower():
        rules = document.findall("{*}Rule")
        # Google's rules have another format, without a status.
        if all(rule.findtext("{*}Status") for rule in rules):
            return list(filter(None, map(_lifecycle_rule, rules)))
    if expiry := head.get("x-amz-expiration"):
        return [LifecycleRule(f"a lifecycle rule expires new objects ({expiry})", "")]
    return None


def _lifecycle_rule(rule: ElementTree.Element) -> LifecycleRule | None:
    # Aquifer's objects have no tags.
    if rule.findtext("{*}Status") != "Enabled" or rule.findtext(".//{*}Tag/{*}Key"):
        return None
    classes = {kind.text for kind in rule.iterfind("{*}Transition/{*}StorageClass")}
    if rule.findtext("{*}Expiration/{*}Days") or rule.findtext("{*}Expiration/{*}Date"):
        effect = "expires"
    elif classes & _UNREADABLE_CLASSES:
        effect = "archives"
    else:
        return None
    return LifecycleRule(
        f"the lifecycle rule {rule.findtext('{*}ID', '')!r} {effect} current objects",
        "".join(prefix.text or "" for prefix in rule.iterfind(".//{*}Prefix")),
    )


def _earlier_versions(bucket: BucketRequests, prefix: str) -> str | None:
    """Describes what suspended versioning still keeps; None if that is unknown.

    Deleting an object from before only hides its version.
    """
    if (status := _configuration(bucket, "versioning")) is None:
        return None
    if not status.findtext("{*}Status"):
        return ""
    if (listed := _configuration(bucket, "versions", absent=(), prefix=prefix)) is None:
        return None
    is_whole = listed.findtext("{*}IsTruncated") == "false"
    ids = listed.iterfind("{*}Version/{*}VersionId")
    if is_whole and all(each.text == "null" for each in ids):
        return ""
    return "the bucket's versioning is only suspended, which keeps the versions that were written before"


def _invisible(head: Mapping[str, str]) -> tuple[Surcharge, ...]:
    """The settings that this store may have, but that the S3 API does not show."""
    if any(name.lower().startswith(("x-goog-", "x-guploader-")) for name in head):
        return (
            Surcharge.SOFT_DELETE,
            Surcharge.OBJECT_LOCK,
            Surcharge.REDUNDANCY,
            Surcharge.FOLDERS,
        )
    return () if head.get("server") == "AmazonS3" else (Surcharge.SOFT_DELETE,)


def _configuration(
    bucket: BucketRequests, name: str, *, absent: Container[int] = (404, 501), **query: str
) -> ElementTree.Element | None:
    """Reads one of the bucket's configuration documents.

    It is empty if the status is among `absent`, and None if it cannot be read.
    """
    try:
        return ElementTree.fromstring(bucket.send("GET", None, query={name: "", **query}).data)
    except S3Error as error:
        return ElementTree.Element(name) if error.response.status in absent else None
    except MinioException, ElementTree.ParseError:
        return None

"""Finds the surcharges and the lifecycle rules of an S3 bucket.

A surcharge is a bucket setting that adds to the bill, such as versioning or replication. `head` is
always the response headers of a newly written object.
"""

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
    """Returns a description of each surcharge that is on, and None for each that is unknown.

    Surcharges that are off are left out. The new object's headers are consulted first, because they
    need no permission on the bucket, and then the bucket's configuration.
    """
    # The surcharges that the S3 API cannot show are unknown.
    found: dict[Surcharge, str | None] = dict.fromkeys(_undetectable_surcharges(head))
    is_versioned = head.get("x-amz-version-id", "null") != "null"
    if is_versioned:
        found[Surcharge.VERSIONING] = "the bucket has versioning enabled"
    elif (earlier := _earlier_versions(bucket, prefix)) != "":
        # Versioning is suspended but old versions remain (a text), or that is unknown (None).
        found[Surcharge.VERSIONING] = earlier
    if (kind := head.get("x-amz-storage-class", "")) in _WITH_MINIMUM_DURATION:
        found[Surcharge.STORAGE_CLASS] = f"new objects get the storage class {kind}"
    return found | _surcharges_of_versioning(bucket, head, is_versioned=is_versioned)


def _surcharges_of_versioning(
    bucket: BucketRequests, head: Mapping[str, str], *, is_versioned: bool
) -> dict[Surcharge, str | None]:
    """Returns the entries of `s3_surcharges` for Object Lock and replication.

    S3 offers both only with versioning. So if their rules are unreadable, they are unknown (None)
    in a versioned bucket, and off (left out) in any other.
    """
    found: dict[Surcharge, str | None] = {}
    if until := head.get("x-amz-object-lock-retain-until-date"):
        found[Surcharge.OBJECT_LOCK] = f"a new object is locked until {until}"
    elif (rules := _configuration(bucket, "object-lock")) is None:
        if is_versioned:
            found[Surcharge.OBJECT_LOCK] = None
    elif rules.find(".//{*}DefaultRetention/{*}Mode") is not None:
        found[Surcharge.OBJECT_LOCK] = "the bucket's Object Lock has a default retention"
    if "x-amz-replication-status" in head:
        found[Surcharge.REPLICATION] = "new objects are replicated"
    elif (rules := _configuration(bucket, "replication")) is None:
        if is_versioned:
            found[Surcharge.REPLICATION] = None
    elif any(status.text == "Enabled" for status in rules.iterfind("{*}Rule/{*}Status")):
        found[Surcharge.REPLICATION] = "the bucket has a replication rule"
    return found


def s3_lifecycle_rules(
    bucket: BucketRequests, head: Mapping[str, str]
) -> list[LifecycleRule] | None:
    """Returns the rules that expire or archive current objects; None if the rules are unknown.

    It reads the bucket's lifecycle configuration. If that is unreadable, it falls back to the new
    object's `x-amz-expiration` header, which needs no permission on the bucket.
    """
    # Only a 404 means "no rules". A store that answers 501 (not implemented) may have rules in an
    # API of its own.
    document = _configuration(bucket, "lifecycle", absent=(404,))
    # The root tag, without its XML namespace, shows whether the store sent a lifecycle document.
    if document is not None and "lifecycle" in document.tag.rpartition("}")[2].lower():
        rules = document.findall("{*}Rule")
        # Google's rules have another format, without a status.
        if all(rule.findtext("{*}Status") for rule in rules):
            return list(filter(None, map(_lifecycle_rule, rules)))
    if expiry := head.get("x-amz-expiration"):
        return [LifecycleRule(f"a lifecycle rule expires new objects ({expiry})", "")]
    return None


def _lifecycle_rule(rule: ElementTree.Element) -> LifecycleRule | None:
    """Describes an XML rule that expires or archives Aquifer's objects; None for any other rule."""
    # A rule that filters by tag does not apply, because Aquifer's objects have no tags.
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
    """Describes the old versions that a bucket with suspended versioning may still keep.

    Returns "" if the bucket keeps none, and None if that is unknown. Deleting an object that was
    written before the suspension only hides its version.
    """
    if (versioning := _configuration(bucket, "versioning")) is None:
        return None
    if not versioning.findtext("{*}Status"):  # Versioning has never been enabled.
        return ""
    if (listed := _configuration(bucket, "versions", absent=(), prefix=prefix)) is None:
        return None
    is_listing_complete = listed.findtext("{*}IsTruncated") == "false"
    version_ids = listed.iterfind("{*}Version/{*}VersionId")
    # "null" is the version id of an object that was written while versioning was off.
    if is_listing_complete and all(each.text == "null" for each in version_ids):
        return ""
    return "the bucket's versioning is only suspended, which keeps the versions that were written before"


def _undetectable_surcharges(head: Mapping[str, str]) -> tuple[Surcharge, ...]:
    """Returns the surcharges that this store may have, but that the S3 API does not show.

    The headers tell whether the store is Google's, Amazon's or another one.
    """
    is_google = any(name.lower().startswith(("x-goog-", "x-guploader-")) for name in head)
    if is_google:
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
    """Reads the bucket's configuration document `name`, such as "lifecycle".

    Returns an empty element if the store answers with an HTTP status in `absent`, and None if the
    document cannot be read for another reason.
    """
    try:
        return ElementTree.fromstring(bucket.send("GET", None, query={name: "", **query}).data)
    except S3Error as error:
        return ElementTree.Element(name) if error.response.status in absent else None
    except MinioException, ElementTree.ParseError:
        return None

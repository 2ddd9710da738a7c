"""Finds the costly settings of an Azure storage account and its container.

Each function returns `Surcharges`: a description of each setting that is on, and None for each that
cannot be read. Settings that are off are left out.
"""

from typing import Any, Final

from azure.core.exceptions import HttpResponseError
from azure.storage.blob import BlobServiceClient, ContainerClient

from aquifer_storage.domain.maintenance.store_check import FOLDER
from aquifer_storage.domain.ports import Surcharge, Surcharges

_WITH_MINIMUM_DURATION: Final = frozenset({"Cool", "Cold", "Archive"})
_GEO_REDUNDANT: Final = ("GRS", "GZRS")


def azure_surcharges(
    account: BlobServiceClient, container: ContainerClient, kept_key: str, deleted_key: str
) -> Surcharges:
    """Returns the costly settings of the account and the container.

    Credentials that cover only blobs may be unable to read some settings. So two test blobs are
    examined as well: `kept_key` was just written, and `deleted_key` was just deleted.
    """
    found = {
        **_of_account(container),
        **_of_container(container),
        **_soft_delete(account, container, deleted_key),
        **_of_kept(container.get_blob_client(kept_key).get_blob_properties()),
    }
    if Surcharge.VERSIONING in found:
        return found
    return found | _earlier_versions(container, kept_key)


def _earlier_versions(container: ContainerClient, key: str) -> dict[Surcharge, str | None]:
    """Reports versions that remain from a time when versioning was enabled.

    A blob with a version id is still stored after it is deleted or replaced. It is enough to list
    the first page of Aquifer's blobs, because that page includes blobs that Aquifer replaces often.
    `key` is a test blob's key, whose part before `FOLDER` is Aquifer's key prefix.
    """
    try:
        listed = container.list_blobs(key.rpartition(FOLDER)[0], include=["versions"])
        has_versions = any(blob.version_id for blob in next(listed.by_page()))
    except HttpResponseError:
        return {Surcharge.VERSIONING: None}
    text = "the container has versions from the time when versioning was enabled"
    return {Surcharge.VERSIONING: text} if has_versions else {}


def _of_account(container: ContainerClient) -> Surcharges:
    """Returns the account's costly settings: geo-redundancy and a hierarchical namespace."""
    server_headers = []  # Receives the response's Server header, which identifies the emulator.
    try:
        account = container.get_account_information(
            raw_response_hook=lambda call: server_headers.append(
                call.http_response.headers.get("Server", "")
            )
        )
    except HttpResponseError:
        return dict.fromkeys((Surcharge.REDUNDANCY, Surcharge.FOLDERS))  # Both are unknown (None).
    found = {}
    sku = account.get("sku_name") or ""
    # The emulator always calls itself geo-redundant.
    if sku.endswith(_GEO_REDUNDANT) and not server_headers[0].startswith("Azurite"):
        found[Surcharge.REDUNDANCY] = f"the account is geo-redundant ({sku})"
    if account.get("is_hns_enabled"):
        found[Surcharge.FOLDERS] = "the account has a hierarchical namespace"
    return found


def _of_container(container: ContainerClient) -> Surcharges:
    """Reports an immutability policy or a legal hold on the container."""
    try:
        settings = container.get_container_properties()
    except HttpResponseError:
        return {Surcharge.OBJECT_LOCK: None}
    if settings.has_immutability_policy or settings.has_legal_hold:
        return {Surcharge.OBJECT_LOCK: "the container has an immutability policy or a legal hold"}
    return {}


def _soft_delete(account: BlobServiceClient, container: ContainerClient, key: str) -> Surcharges:
    """Reports soft delete, as shown by the deleted test blob `key`, or else by the account's policy."""
    if any(blob.deleted for blob in container.list_blobs(key, include=["deleted"])):
        return {Surcharge.SOFT_DELETE: "soft delete keeps deleted blobs"}
    try:
        policy = account.get_service_properties()["delete_retention_policy"]
    except HttpResponseError:
        # The listing alone does not show that soft delete is off: with versioning, a deleted blob
        # becomes a version, and is not listed as deleted.
        return {Surcharge.SOFT_DELETE: None}
    if policy.enabled:
        return {Surcharge.SOFT_DELETE: f"soft delete keeps blobs for {policy.days} days"}
    return {}


def _of_kept(blob: Any) -> Surcharges:
    """Returns the costly settings that the properties of a newly written blob reveal."""
    found = {}
    if blob.version_id:
        found[Surcharge.VERSIONING] = "the account has versioning enabled"
    if blob.blob_tier in _WITH_MINIMUM_DURATION:
        found[Surcharge.STORAGE_CLASS] = f"new blobs get the access tier {blob.blob_tier}"
    if blob.immutability_policy.expiry_time or blob.has_legal_hold:
        found[Surcharge.OBJECT_LOCK] = "a new blob is under an immutability policy or a legal hold"
    if blob.object_replication_source_properties:
        found[Surcharge.REPLICATION] = "new blobs are copied by object replication"
    return found

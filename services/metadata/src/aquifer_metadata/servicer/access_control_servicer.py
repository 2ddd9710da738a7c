"""gRPC front end of `ManagedAccessStore`."""

from collections.abc import AsyncIterator
from typing import Final

from aquifer.metadata.v1 import access_control_service_pb2 as pb
from aquifer.metadata.v1.access_control_service_pb2_grpc import AccessControlServiceServicer
from aquifer_core.cluster_metadata.access import AccessChange
from aquifer_rpc.convert.access import (
    acl_from_pb,
    acl_to_pb,
    credential_from_pb,
    credential_to_pb,
    quota_key_from_pb,
    quota_to_pb,
)

from aquifer_metadata.domain.access import ManagedAccessStore

_PART_ENTRIES: Final = 500
"""Entries per response. This many of the largest ACLs and credentials together take 2.3 MB."""


class AccessControlServicer(AccessControlServiceServicer):
    """Serves `AccessControlService`."""

    def __init__(self, store: ManagedAccessStore) -> None:
        self._store = store

    async def SyncAccessControl(
        self, request: pb.SyncAccessControlRequest, context: object
    ) -> AsyncIterator[pb.SyncAccessControlResponse]:
        """Streams the ACLs and credentials in parts, or nothing if the caller's cache is current.

        An empty state is still sent as one part, which carries the version.
        """
        state = await self._store.sync(request.seen_version, cached=request.cached)
        if state is None:
            return
        for start in range(0, max(1, len(state.acls), len(state.credentials)), _PART_ENTRIES):
            part = slice(start, start + _PART_ENTRIES)
            yield pb.SyncAccessControlResponse(
                version=state.version,
                suspended=state.suspended,
                acls=map(acl_to_pb, state.acls[part]),
                credentials=map(credential_to_pb, state.credentials[part]),
            )

    async def AlterAccessControl(
        self, request: pb.AlterAccessControlRequest, context: object
    ) -> pb.AlterAccessControlResponse:
        await self._store.alter(
            AccessChange(
                added_acls=list(map(acl_from_pb, request.added_acls)),
                removed_acls=list(map(acl_from_pb, request.removed_acls)),
                added_credentials=list(map(credential_from_pb, request.added_credentials)),
                removed_credentials=[
                    (credential.name, credential.mechanism)
                    for credential in request.removed_credentials
                ],
            )
        )
        return pb.AlterAccessControlResponse()

    async def DescribeAccessControl(
        self, request: pb.DescribeAccessControlRequest, context: object
    ) -> pb.DescribeAccessControlResponse:
        return pb.DescribeAccessControlResponse(**(await self._store.describe())._asdict())

    async def ConfirmAccessControl(
        self, request: pb.ConfirmAccessControlRequest, context: object
    ) -> pb.ConfirmAccessControlResponse:
        await self._store.confirm()
        return pb.ConfirmAccessControlResponse()

    async def SyncClientQuotas(
        self, request: pb.SyncClientQuotasRequest, context: object
    ) -> AsyncIterator[pb.SyncClientQuotasResponse]:
        """Streams the client quotas in parts, or nothing if the caller's cache is current.

        An empty state is still sent as one part, which carries the version.
        """
        cached = request.cached_version if request.HasField("cached_version") else None
        state = await self._store.sync_quotas(cached)
        if state is None:
            return
        quotas = list(state.quotas.items())
        for start in range(0, max(1, len(quotas)), _PART_ENTRIES):
            yield pb.SyncClientQuotasResponse(
                version=state.version,
                quotas=[quota_to_pb(*quota) for quota in quotas[start : start + _PART_ENTRIES]],
            )

    async def AlterClientQuotas(
        self, request: pb.AlterClientQuotasRequest, context: object
    ) -> pb.AlterClientQuotasResponse:
        """Sets client quotas. A change without `bytes_per_second` removes its quota."""
        rates = {
            quota_key_from_pb(change): (
                change.bytes_per_second if change.HasField("bytes_per_second") else None
            )
            for change in request.changes
        }
        await self._store.alter_quotas(rates)
        return pb.AlterClientQuotasResponse()

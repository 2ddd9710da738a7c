"""gRPC client of AccessControlService."""

from typing import Final

from aquifer.metadata.v1 import access_control_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.bounds.access import ACCESS_CHANGE
from aquifer_core.cluster_metadata.access import AccessChange, AccessState, Acl, ScramCredential
from aquifer_core.cluster_metadata.quotas import QuotaChanges, QuotaKey, QuotaState
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.call_limit import CallLimit
from aquifer_rpc.convert.access import (
    acl_from_pb,
    acl_to_pb,
    credential_from_pb,
    credential_to_pb,
    quota_key_from_pb,
    quota_to_pb,
)

_DEADLINE_S: Final = 20.0


class GrpcAccessStore:
    """Reads and changes ACLs, SCRAM credentials and quotas in the metadata service. Implements `AccessStore`."""

    def __init__(self, channel: Channel, changes: CallLimit) -> None:
        self._metadata = MetadataServiceClient(channel, deadline_s=_DEADLINE_S)
        self._changes = MetadataServiceClient(channel, deadline_s=_DEADLINE_S, limit=changes)

    async def sync(self, seen_version: int, *, cached: bool) -> AccessState | None:
        """Joins the streamed parts of the ACLs and credentials.

        Returns None if the service sends nothing, because the caller's `cached` state at
        `seen_version` is current.
        """
        request = pb.SyncAccessControlRequest(seen_version=seen_version, cached=cached)
        acls: list[Acl] = []
        credentials: list[ScramCredential] = []
        part = None
        async for part in self._metadata.sync_access_control.send(request):
            acls += map(acl_from_pb, part.acls)
            credentials += map(credential_from_pb, part.credentials)
        if part is None:
            return None
        return AccessState(
            version=part.version, suspended=part.suspended, acls=acls, credentials=credentials
        )

    async def alter(self, change: AccessChange) -> None:
        """Adds and removes ACLs and credentials in one request, after checking the request's size limit."""
        request = pb.AlterAccessControlRequest(
            added_acls=map(acl_to_pb, change.added_acls),
            removed_acls=map(acl_to_pb, change.removed_acls),
            added_credentials=map(credential_to_pb, change.added_credentials),
            removed_credentials=[
                pb.ScramCredential(name=name, mechanism=mechanism)
                for name, mechanism in change.removed_credentials
            ],
        )
        ACCESS_CHANGE.check(request.ByteSize())
        await self._changes.alter_access_control.send(request)

    async def sync_quotas(self, cached_version: int | None) -> QuotaState | None:
        request = pb.SyncClientQuotasRequest(cached_version=cached_version)
        quotas: dict[QuotaKey, float] = {}
        part = None
        async for part in self._metadata.sync_client_quotas.send(request):
            quotas |= {quota_key_from_pb(quota): quota.bytes_per_second for quota in part.quotas}
        return None if part is None else QuotaState(version=part.version, quotas=quotas)

    async def alter_quotas(self, changes: QuotaChanges) -> None:
        request = pb.AlterClientQuotasRequest(
            changes=[quota_to_pb(*change) for change in changes.items()]
        )
        ACCESS_CHANGE.check(request.ByteSize())
        await self._changes.alter_client_quotas.send(request)

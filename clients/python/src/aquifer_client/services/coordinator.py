"""The typed client of a batch coordinator. `protos/aquifer/coordinator` documents its RPCs."""

from aquifer.coordinator.v1 import batch_coordinator_service_pb2 as pb

from aquifer_client.services.calls import ServiceClient, exchange, unary


class CoordinatorServiceClient(ServiceClient):
    """The RPCs of one coordinator. None is retried, because the shard may have another owner by then."""

    commit_batches = unary(pb.CommitBatchesRequest, pb.CommitBatchesResponse, retry=False)
    write_markers = unary(pb.WriteMarkersRequest, pb.WriteMarkersResponse, retry=False)
    follow_logs = unary(pb.FollowLogsRequest, pb.FollowLogsResponse, retry=False)
    poll_logs = exchange(pb.PollLogsRequest, pb.PollLogsResponse)
    sync_logs = unary(pb.SyncLogsRequest, pb.SyncLogsResponse, retry=False)

package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.ListRemoteLogSegmentsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.RecordSegmentDeletionsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.UpdateRemoteLogSegmentMetadataRequest;
import io.aquifer.kafka.broker.KafkaCaller.Deletion;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.Status.Code;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;

/** The calls to the metadata service with which {@link PartitionDeletions} deletes. Thread-safe. */
final class DeletionCalls {
    /** The service's limit for one call of {@link #record}. */
    static final int MAX_SEGMENTS = 500;
    /** All brokers delete a topic's partitions at the same moment, and their copies need the service too. */
    private static final int CALLS_AT_ONCE = 4;

    private final Caller caller;
    private final TopicClaims claims;
    private final Telemetry telemetry;
    private final Settings settings;
    private final Semaphore turns = new Semaphore(CALLS_AT_ONCE, true);

    DeletionCalls(Caller caller, TopicClaims claims, Telemetry telemetry, Settings settings) {
        this.caller = caller;
        this.claims = claims;
        this.telemetry = telemetry;
        this.settings = settings;
    }

    /** Lists a partition's segments by start offset. It fails if the topic is another cluster's. */
    List<RemoteLogSegmentMetadata> list(TopicIdPartition partition) throws RpcException {
        List<RemoteLogSegmentMetadata> found = new ArrayList<>();
        var request = ListRemoteLogSegmentsRequest.newBuilder().setTopicIdPartition(Segments.toProto(partition)).build();
        turns.acquireUninterruptibly();
        try (Operation operation = telemetry.begin("listSegments", partition.toString())) {
            try {
                claims.require(operation, partition);
                caller.all(operation, RemoteLogMetadataServiceGrpc.getListRemoteLogSegmentsMethod(), request)
                        .forEach(page -> page.getSegmentsList().stream().map(Segments::fromProto).forEach(found::add));
            } catch (RpcException error) {
                throw error.isOfAnotherCluster() ? error : operation.failed(error);
            }
        } finally {
            turns.release();
        }
        return found;
    }

    /**
     * Moves one or more segments of a partition to a state, all or none.
     *
     * @return false if they must be sent one by one, because one is refused or the service is of release 0.4.0 or earlier.
     */
    boolean record(List<RemoteLogSegmentMetadata> segments, RemoteLogSegmentState state, Deletion cause) throws RpcException {
        RemoteLogSegmentMetadata first = segments.get(0);
        var update = Segments.toProto(new RemoteLogSegmentMetadataUpdate(first.remoteLogSegmentId(), System.currentTimeMillis(),
                first.customMetadata(), state, settings.brokerNumber().orElse(first.brokerId()))).toBuilder().setReason(cause.name());
        turns.acquireUninterruptibly();
        try (Operation operation = telemetry.begin("updateMetadata", first.remoteLogSegmentId().toString())) {
            try {
                if (segments.size() == 1) {
                    caller.unary(operation, null, RemoteLogMetadataServiceGrpc.getUpdateRemoteLogSegmentMetadataMethod(),
                            UpdateRemoteLogSegmentMetadataRequest.newBuilder().setUpdate(update).build());
                    return true;
                }
                var request = RecordSegmentDeletionsRequest.newBuilder().setTopicIdPartition(Segments.toProto(first.topicIdPartition()))
                        .setState(update.getState()).setReason(cause.name()).setEventTimestampMs(update.getEventTimestampMs());
                settings.brokerNumber().ifPresent(request::setBrokerId);
                segments.forEach(segment -> request.addSegmentIds(segment.remoteLogSegmentId().id().toString()));
                return caller.unary(operation, null, RemoteLogMetadataServiceGrpc.getRecordSegmentDeletionsMethod(), request.build())
                        .getIsRecorded();
            } catch (RpcException error) {
                if (error.code() == Code.UNIMPLEMENTED && segments.size() > 1) {
                    return false;
                }
                throw operation.failed(error);
            }
        } finally {
            turns.release();
        }
    }
}

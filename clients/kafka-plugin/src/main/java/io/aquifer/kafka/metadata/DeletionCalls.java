package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.ListRemoteLogSegmentsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.RecordSegmentDeletionsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.RecordSegmentDeletionsResponse;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.UpdateRemoteLogSegmentMetadataRequest;
import io.aquifer.kafka.broker.KafkaCaller.Deletion;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Subject;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.MethodDescriptor;
import io.grpc.stub.ClientCalls;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.concurrent.Semaphore;
import java.util.function.BooleanSupplier;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;

/** The calls to the metadata service with which {@link PartitionDeletions} deletes. Thread-safe. */
final class DeletionCalls {
    /** The service's limit for one call of {@link #start} or {@link #finish}. */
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
        try (Operation operation = telemetry.begin("listSegments", Subject.of(partition))) {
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
     * Records the start of the deletion of one or more segments of a partition, all or none.
     *
     * @param leaderEpoch the service refuses if a later leader tiers the partition.
     * @param maySend is asked before every attempt, since a call can wait long for its turn and for the service.
     * @return false if {@code maySend} was, or as for {@link #finish}.
     */
    boolean start(List<RemoteLogSegmentMetadata> segments, Deletion cause, OptionalInt leaderEpoch, BooleanSupplier maySend) throws RpcException {
        return record(segments, RemoteLogSegmentState.DELETE_SEGMENT_STARTED, cause, leaderEpoch, maySend);
    }

    /**
     * Records the end of the deletion of one or more segments of a partition, all or none.
     *
     * @return false if they must be sent one by one, because one is refused.
     */
    boolean finish(List<RemoteLogSegmentMetadata> segments, Deletion cause) throws RpcException {
        return record(segments, RemoteLogSegmentState.DELETE_SEGMENT_FINISHED, cause, OptionalInt.empty(), () -> true);
    }

    private boolean record(
            List<RemoteLogSegmentMetadata> segments, RemoteLogSegmentState state, Deletion cause, OptionalInt leaderEpoch, BooleanSupplier maySend)
            throws RpcException {
        RemoteLogSegmentMetadata first = segments.get(0);
        var update = Segments.toProto(new RemoteLogSegmentMetadataUpdate(first.remoteLogSegmentId(), System.currentTimeMillis(),
                first.customMetadata(), state, settings.brokerNumber().orElse(first.brokerId()))).toBuilder().setReason(cause.name());
        var bulk = RecordSegmentDeletionsRequest.newBuilder().setTopicIdPartition(Segments.toProto(first.topicIdPartition()))
                .setState(update.getState()).setReason(cause.name()).setEventTimestampMs(update.getEventTimestampMs());
        settings.brokerNumber().ifPresent(bulk::setBrokerId);
        leaderEpoch.ifPresent(bulk::setKafkaLeaderEpoch);
        segments.forEach(segment -> bulk.addSegmentIds(segment.remoteLogSegmentId().id().toString()));
        boolean isSingle = segments.size() == 1;
        turns.acquireUninterruptibly();
        try (Operation operation = telemetry.begin("updateMetadata", Subject.of(first.remoteLogSegmentId()))) {
            try {
                // Only the bulk call is fenced.
                if ((!isSingle || leaderEpoch.isPresent()) && sendBulk(operation, bulk.build(), maySend)) {
                    return true;
                }
                return isSingle && send(operation, RemoteLogMetadataServiceGrpc.getUpdateRemoteLogSegmentMetadataMethod(),
                        UpdateRemoteLogSegmentMetadataRequest.newBuilder().setUpdate(update).build(), maySend).isPresent();
            } catch (RpcException error) {
                throw operation.failed(error);
            }
        } finally {
            turns.release();
        }
    }

    private boolean sendBulk(Operation operation, RecordSegmentDeletionsRequest request, BooleanSupplier maySend) throws RpcException {
        return send(operation, RemoteLogMetadataServiceGrpc.getRecordSegmentDeletionsMethod(), request, maySend)
                .filter(RecordSegmentDeletionsResponse::getIsRecorded).isPresent();
    }

    private <Q, A> Optional<A> send(Operation operation, MethodDescriptor<Q, A> method, Q request, BooleanSupplier maySend) throws RpcException {
        return caller.call(operation, null, settings.duration(Property.DEADLINE_MS), (channel, options) ->
                maySend.getAsBoolean() ? Optional.of(ClientCalls.blockingUnaryCall(channel, method, options, request)) : Optional.empty());
    }
}

package io.aquifer.kafka.contract;

import static io.aquifer.kafka.support.Eventually.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc;
import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc.RemoteLogMetadataServiceBlockingStub;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.AddRemoteLogSegmentMetadataRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.ListRemoteLogSegmentsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.ListRemoteLogSegmentsResponse;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.RecordSegmentDeletionsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.RecordSegmentDeletionsResponse;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.UpdateRemoteLogSegmentMetadataRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.UpdateRemoteLogSegmentMetadataResponse;
import io.aquifer.kafka.GrpcRemoteLogMetadataManager;
import io.aquifer.kafka.GrpcRemoteStorageManager;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.ReplicaManager;
import io.aquifer.kafka.support.RequiresServices;
import io.aquifer.kafka.support.Services;
import io.grpc.ManagedChannel;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The calls with which the plugin deletes a partition, counted by a relay in front of the metadata service. */
@RequiresServices
class BulkDeletionTest {
    private static final int SEGMENTS = 12;

    @TempDir
    Path logDir;
    private final TopicIdPartition partition = BuiltSegment.partition();
    private final AtomicInteger singleCalls = new AtomicInteger();
    private final AtomicInteger bulkCalls = new AtomicInteger();
    private final GrpcRemoteStorageManager storage = new GrpcRemoteStorageManager();
    private final GrpcRemoteLogMetadataManager metadata = new GrpcRemoteLogMetadataManager();
    private volatile boolean losesEveryOtherResponse;
    private ManagedChannel channel;
    private RemoteLogMetadataServiceBlockingStub service;
    private Server relay;

    private final class Relay extends RemoteLogMetadataServiceGrpc.RemoteLogMetadataServiceImplBase {
        @Override
        public void listRemoteLogSegments(ListRemoteLogSegmentsRequest request, StreamObserver<ListRemoteLogSegmentsResponse> observer) {
            service.listRemoteLogSegments(request).forEachRemaining(observer::onNext);
            observer.onCompleted();
        }

        @Override
        public void updateRemoteLogSegmentMetadata(
                UpdateRemoteLogSegmentMetadataRequest request, StreamObserver<UpdateRemoteLogSegmentMetadataResponse> observer) {
            singleCalls.incrementAndGet();
            observer.onNext(service.updateRemoteLogSegmentMetadata(request));
            observer.onCompleted();
        }

        @Override
        public void recordSegmentDeletions(RecordSegmentDeletionsRequest request, StreamObserver<RecordSegmentDeletionsResponse> observer) {
            RecordSegmentDeletionsResponse response = service.recordSegmentDeletions(request);
            if (bulkCalls.incrementAndGet() % 2 == 1 && losesEveryOtherResponse) {
                observer.onError(Status.INTERNAL.asRuntimeException());
                return;
            }
            observer.onNext(response);
            observer.onCompleted();
        }
    }

    @BeforeEach
    void start() throws Exception {
        channel = NettyChannelBuilder.forTarget(System.getenv(Services.METADATA)).usePlaintext().build();
        service = RemoteLogMetadataServiceGrpc.newBlockingStub(channel);
        relay = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0)).addService(new Relay()).build().start();
        Map<String, String> broker = Map.of("broker.id", "78", "log.dir", logDir.toString(),
                "aquifer.storage.endpoints", System.getenv(Services.STORAGE), "aquifer.metadata.endpoints", "127.0.0.1:" + relay.getPort());
        storage.configure(broker);
        metadata.configure(broker);
        fill(partition);
    }

    @AfterEach
    void close() {
        storage.close();
        metadata.close();
        relay.shutdownNow();
        channel.shutdownNow();
    }

    @Test
    void aPartitionTakesOneCallForEachStep() throws Exception {
        deleteTopic();
        assertEquals(2, bulkCalls.get());
        assertEquals(0, singleCalls.get());
    }

    @Test
    void aDeletionGoesOnAfterALostResponse() throws Exception {
        losesEveryOtherResponse = true;
        deleteTopic();
        assertEquals(0, singleCalls.get());
    }

    @Test
    void neitherARemovedReplicaNorANewTopicOfTheSameNameLosesASegment() throws Exception {
        TopicIdPartition removed = BuiltSegment.partition();
        TopicIdPartition sameName = new TopicIdPartition(Uuid.randomUuid(), partition.topicPartition());
        fill(removed);
        fill(sameName);
        metadata.onPartitionLeadershipChanges(Set.of(removed, sameName), Set.of());
        metadata.onStopPartitions(Set.of(removed));
        deleteTopic();
        assertEquals(2, bulkCalls.get());
        assertEquals(SEGMENTS, segments(removed));
        assertEquals(SEGMENTS, segments(sameName));
    }

    private void fill(TopicIdPartition owner) {
        for (long offset = 0; offset < SEGMENTS; offset++) {
            var segment = new RemoteLogSegmentMetadata(new RemoteLogSegmentId(owner, Uuid.randomUuid()), offset, offset, 1, 1, 1, 1,
                    Optional.empty(), RemoteLogSegmentState.COPY_SEGMENT_STARTED, Map.of(0, offset));
            service.addRemoteLogSegmentMetadata(AddRemoteLogSegmentMetadataRequest.newBuilder().setMetadata(Segments.toProto(segment)).build());
        }
    }

    private void deleteTopic() throws Exception {
        assertFalse(ReplicaManager.stopPartitions(() -> metadata.listRemoteLogSegments(partition)).hasNext());
        eventually("the end of the deletion", () -> !Files.exists(logDir.resolve("aquifer-partition-deletions")));
        assertEquals(0, segments(partition));
    }

    private int segments(TopicIdPartition owner) {
        AtomicInteger count = new AtomicInteger();
        service.listRemoteLogSegments(ListRemoteLogSegmentsRequest.newBuilder().setTopicIdPartition(Segments.toProto(owner)).build())
                .forEachRemaining(page -> count.addAndGet(page.getSegmentsCount()));
        return count.get();
    }
}

package io.aquifer.kafka.metadata;

import static io.aquifer.kafka.support.Eventually.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.ListRemoteLogSegmentsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.ListRemoteLogSegmentsResponse;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.RecordSegmentDeletionsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.RecordSegmentDeletionsResponse;
import com.google.protobuf.Any;
import com.google.rpc.ErrorInfo;
import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.MetricName;
import io.aquifer.kafka.broker.KafkaCaller.Deletion;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.Endpoints;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.StreamObserver;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import javax.management.ObjectName;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tiering is disabled with deletion in leader epoch 4, and enabled again while the first mark awaits its response. */
class TieredAgainTest {
    private static final int EPOCH = 4;
    private static final int BROKER = 1;

    @TempDir
    Path logDir;
    private final TopicIdPartition partition = BuiltSegment.partition();
    private final List<RemoteLogSegmentMetadata> segments = new CopyOnWriteArrayList<>();
    private final List<RecordSegmentDeletionsRequest> marks = new CopyOnWriteArrayList<>();
    private final BlockingQueue<StreamObserver<RecordSegmentDeletionsResponse>> unanswered = new LinkedBlockingQueue<>();
    private PartitionDeletions deletions;
    private Settings settings;
    private Endpoints endpoints;
    private Telemetry telemetry;
    private MetricName offline;
    private Server server;
    private Path folder;
    private StreamObserver<RecordSegmentDeletionsResponse> first;

    private final class Service extends RemoteLogMetadataServiceGrpc.RemoteLogMetadataServiceImplBase {
        @Override
        public void listRemoteLogSegments(ListRemoteLogSegmentsRequest request, StreamObserver<ListRemoteLogSegmentsResponse> observer) {
            observer.onNext(ListRemoteLogSegmentsResponse.newBuilder().addAllSegments(segments.stream().map(Segments::toProto).toList()).build());
            observer.onCompleted();
        }

        @Override
        public void recordSegmentDeletions(RecordSegmentDeletionsRequest request, StreamObserver<RecordSegmentDeletionsResponse> observer) {
            marks.add(request);
            unanswered.add(observer);
        }
    }

    @BeforeEach
    void disableTiering() throws Exception {
        folder = Files.createDirectory(logDir.resolve(partition.topicPartition().toString()));
        Files.writeString(folder.resolve("partition.metadata"), "version: 0\ntopic_id: " + partition.topicId());
        Files.writeString(folder.resolve("leader-epoch-checkpoint"), "0\n1\n" + EPOCH + " 0\n");
        for (long offset = 0; offset < 2; offset++) {
            Files.createFile(logFile(offset));
            segments.add(copied(offset, BROKER, 1));
        }
        offline = new MetricName("", "", "", null, "kafka.log:type=LogManager,name=LogDirectoryOffline,logDirectory=" + ObjectName.quote(logDir.toString()));
        KafkaYammerMetrics.defaultRegistry().newGauge(offline, new Gauge<Integer>() {
            @Override
            public Integer value() {
                return 0;
            }
        });
        server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0)).addService(new Service()).build().start();
        settings = Settings.parse(Role.METADATA, Map.of("broker.id", String.valueOf(BROKER), "aquifer.metadata.endpoints", "127.0.0.1:" + server.getPort()));
        endpoints = Endpoints.open(settings);
        telemetry = new Telemetry(settings, "TieredAgainTest");
        startBroker();
        deletions.defer(partition, Deletion.TIERING_DISABLED);
        first = nextMark();
    }

    @AfterEach
    void close() {
        deletions.close();
        endpoints.close();
        telemetry.close();
        server.shutdownNow();
        KafkaYammerMetrics.defaultRegistry().removeMetric(offline);
    }

    @Test
    void aFollowerDoesNotRepeatTheMark() throws Exception {
        assertNotRepeated(deletions.cancel(partition, false));
    }

    @Test
    void aLeaderDoesNotRepeatItAfterAnotherHasLed() throws Exception {
        Files.writeString(folder.resolve("leader-epoch-checkpoint"), "0\n2\n" + EPOCH + " 0\n" + (EPOCH + 2) + " 2\n");
        assertNotRepeated(deletions.cancel(partition, true));
    }

    @Test
    void aLeaderDoesNotRepeatItForRecordsThatHaveLeftItsDisk() throws Exception {
        Files.delete(logFile(0));
        assertNotRepeated(deletions.cancel(partition, true));
    }

    @Test
    void theSameLeaderLoadsItsViewOnlyAfterAResponse() throws Exception {
        CompletableFuture<Void> settled = deletions.cancel(partition, true);
        first.onError(Status.UNAVAILABLE.asRuntimeException());
        StreamObserver<RecordSegmentDeletionsResponse> second = nextMark();
        assertFalse(settled.isDone());
        second.onNext(RecordSegmentDeletionsResponse.newBuilder().setIsRecorded(true).build());
        second.onCompleted();
        settled.get(1, TimeUnit.MINUTES);
    }

    @Test
    void aBrokerThatIsCutOffDoesNotRepeatItAfterAnothersCopy() throws Exception {
        segments.add(copied(2, BROKER + 1, Long.MAX_VALUE));
        first.onError(Status.INTERNAL.asRuntimeException());
        untilAbandoned();
        assertEquals(1, marks.size());
    }

    @Test
    void theEpochOutlivesARestartAndTheServicesRefusalEndsTheDeletion() throws Exception {
        deletions.close();
        Files.writeString(folder.resolve("leader-epoch-checkpoint"), "0\n2\n" + EPOCH + " 0\n" + (EPOCH + 1) + " 2\n");
        segments.remove(0);
        startBroker();
        nextMark().onError(StatusProto.toStatusRuntimeException(com.google.rpc.Status.newBuilder().setCode(Status.Code.FAILED_PRECONDITION.value())
                .addDetails(Any.pack(ErrorInfo.newBuilder().setDomain("aquifer").setReason("STALE_LEADER_EPOCH").build())).build()));
        untilAbandoned();
        assertEquals(List.of(EPOCH, EPOCH), marks.stream().map(RecordSegmentDeletionsRequest::getKafkaLeaderEpoch).toList());
    }

    private void assertNotRepeated(CompletableFuture<Void> settled) throws Exception {
        first.onError(Status.UNAVAILABLE.asRuntimeException());
        eventually("the end of the mark, or its repetition", () -> settled.isDone() || marks.size() > 1);
        assertEquals(1, marks.size());
    }

    private void untilAbandoned() throws Exception {
        eventually("no deferred deletion", () -> !Files.exists(logDir.resolve("aquifer-partition-deletions")));
    }

    private void startBroker() {
        Caller caller = new Caller(endpoints, settings);
        deletions = new PartitionDeletions(
                caller, new TopicClaims(caller, Optional.empty()), written -> false, telemetry, settings, new LogDirs(Optional.empty()));
    }

    private StreamObserver<RecordSegmentDeletionsResponse> nextMark() throws InterruptedException {
        StreamObserver<RecordSegmentDeletionsResponse> mark = unanswered.poll(1, TimeUnit.MINUTES);
        assertNotNull(mark);
        return mark;
    }

    private RemoteLogSegmentMetadata copied(long offset, int brokerId, long timestampMs) {
        return new RemoteLogSegmentMetadata(new RemoteLogSegmentId(partition, Uuid.randomUuid()), offset, offset, 1, brokerId, timestampMs, 1,
                Optional.empty(), RemoteLogSegmentState.COPY_SEGMENT_FINISHED, Map.of(EPOCH, offset));
    }

    private Path logFile(long offset) {
        return folder.resolve("%020d.log".formatted(offset));
    }
}

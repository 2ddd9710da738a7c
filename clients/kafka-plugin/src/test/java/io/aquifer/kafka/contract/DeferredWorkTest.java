package io.aquifer.kafka.contract;

import static io.aquifer.kafka.support.Eventually.eventually;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.MetricName;
import io.aquifer.kafka.GrpcRemoteLogMetadataManager;
import io.aquifer.kafka.GrpcRemoteStorageManager;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.CuttingProxy;
import io.aquifer.kafka.support.ReplicaManager;
import io.aquifer.kafka.support.RequiresServices;
import io.aquifer.kafka.support.Services;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.errors.ReplicaNotAvailableException;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager.IndexType;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What the plugin does in the background, so that Kafka's metadata, fetcher and request threads do not wait. */
@RequiresServices
class DeferredWorkTest {
    private static final int RECOVERY = 2;
    private static final int RUNNING = 3;
    private static final MetricName STATE = new MetricName("", "", "", null, "kafka.server:type=KafkaServer,name=BrokerState");

    @TempDir
    Path logDir;
    private final AtomicInteger state = new AtomicInteger(RUNNING);
    private CuttingProxy metadataLink;
    private CuttingProxy storageLink;
    private GrpcRemoteStorageManager storage;
    private GrpcRemoteLogMetadataManager metadata;
    private BuiltSegment built;
    private RemoteLogSegmentMetadata segment;
    private TopicIdPartition partition;

    @BeforeEach
    void tierOneSegment(@TempDir Path files) throws Exception {
        KafkaYammerMetrics.defaultRegistry().newGauge(STATE, new Gauge<Integer>() {
            @Override
            public Integer value() {
                return state.get();
            }
        });
        metadataLink = new CuttingProxy(System.getenv(Services.METADATA));
        storageLink = new CuttingProxy(System.getenv(Services.STORAGE));
        start("original");
        built = BuiltSegment.of(files, 1_500);
        segment = built.metadata();
        partition = segment.topicIdPartition();
        metadata.onPartitionLeadershipChanges(Set.of(partition), Set.of());
        metadata.addRemoteLogSegmentMetadata(segment).get();
        metadata.updateRemoteLogSegmentMetadata(new RemoteLogSegmentMetadataUpdate(segment.remoteLogSegmentId(), 1,
                storage.copyLogSegmentData(segment, built.data()), RemoteLogSegmentState.COPY_SEGMENT_FINISHED, 77)).get();
    }

    @AfterEach
    void close() throws IOException {
        stop();
        metadataLink.close();
        storageLink.close();
        KafkaYammerMetrics.defaultRegistry().removeMetric(STATE);
    }

    @Test
    void aDeletionOutlivesAnOutageAndARestart() throws Exception {
        metadataLink.cut();
        storageLink.cut();
        deleteTopic();
        stop();
        start("original");
        metadataLink.mend();
        storageLink.mend();
        untilNothingIsDeferred();
        assertFalse(isStored());
        assertEquals(0, segments());
    }

    @Test
    void anOldFileDeletesNothingOfAPartitionThatTheBrokerStillHas() throws Exception {
        metadataLink.cut();
        deleteTopic();
        stop();
        metadataLink.mend();
        state.set(RECOVERY);
        start("original");
        assertEquals(1, segments());
        state.set(RUNNING);
        untilNothingIsDeferred();
        assertTrue(isStored());
        assertTrue(metadata.remoteLogSegmentMetadata(partition, 0, 0).isPresent());
    }

    @Test
    void aCopyOfTheClusterNeitherExpiresNorDeletes() throws Exception {
        stop();
        start("copy");
        assertEquals(1, segments());
        var expiry = new RemoteLogSegmentMetadataUpdate(
                segment.remoteLogSegmentId(), 2, segment.customMetadata(), RemoteLogSegmentState.DELETE_SEGMENT_STARTED, 77);
        Exception refused = assertThrows(ExecutionException.class, () -> metadata.updateRemoteLogSegmentMetadata(expiry).get());
        assertTrue(refused.getMessage().contains("belongs to cluster original"), refused.getMessage());
        deleteTopic();
        untilNothingIsDeferred();
        assertTrue(isStored());
        assertEquals(1, segments());
    }

    @Test
    void segmentsThatAnotherMetadataManagerListsAreDeletedAfterARestart() throws Exception {
        storageLink.cut();
        ReplicaManager.stopPartitions(() -> {
            storage.deleteLogSegmentData(segment);
            return null;
        });
        stop();
        start("original");
        storageLink.mend();
        untilNothingIsDeferred();
        assertFalse(isStored());
    }

    @Test
    void aFetcherFindsItsSegmentOnlyWhenTheIndexesAreAtHand() throws Exception {
        String fetcher = "ReplicaFetcherThread-0-1";
        eventually("the view", () -> metadata.isReady(partition));
        storageLink.cut();
        assertThrows(ExecutionException.class, () -> on(fetcher, () -> metadata.remoteLogSegmentMetadata(partition, 0, 0)));
        storageLink.mend();
        assertTrue(retriedOn(fetcher, () -> metadata.remoteLogSegmentMetadata(partition, 0, 0)).isPresent());
        storageLink.cut();
        for (IndexType each : new IndexType[] {IndexType.LEADER_EPOCH, IndexType.PRODUCER_SNAPSHOT}) {
            assertTrue(on(fetcher, () -> storage.fetchIndex(segment, each).readAllBytes()).length > 0);
        }
    }

    @Test
    void aRequestThreadReadsAWholeSegmentAndNeverGetsAnIoException() throws Exception {
        String handler = "data-plane-kafka-request-handler-3";
        assertArrayEquals(built.log(), retriedOn(handler, () -> storage.fetchLogSegment(segment, 0).readAllBytes()));
        storage.deleteLogSegmentData(segment);
        Throwable failure = assertThrows(ExecutionException.class, () -> on(handler, () -> storage.fetchLogSegment(segment, 5).read())).getCause();
        assertTrue(failure instanceof RuntimeException, failure.toString());
    }

    private void start(String cluster) {
        Map<String, String> broker = Map.of("broker.id", "77", "log.dir", logDir.toString(), "cluster.id", cluster,
                "aquifer.storage.endpoints", storageLink.address(), "aquifer.metadata.endpoints", metadataLink.address(),
                "aquifer.metadata.ready.wait.ms", "60000");
        storage = new GrpcRemoteStorageManager();
        storage.configure(broker);
        metadata = new GrpcRemoteLogMetadataManager();
        metadata.configure(broker);
    }

    private void stop() {
        storage.close();
        metadata.close();
    }

    private void deleteTopic() throws Exception {
        assertFalse(ReplicaManager.stopPartitions(() -> metadata.listRemoteLogSegments(partition)).hasNext());
        metadata.onStopPartitions(Set.of(partition));
    }

    private void untilNothingIsDeferred() throws Exception {
        eventually("no deferred work", () -> {
            try (var files = Files.list(logDir)) {
                return files.noneMatch(each -> each.toString().endsWith("-deletions"));
            }
        });
    }

    private int segments() throws Exception {
        metadata.onPartitionLeadershipChanges(Set.of(partition), Set.of());
        AtomicInteger count = new AtomicInteger();
        metadata.listRemoteLogSegments(partition).forEachRemaining(each -> count.incrementAndGet());
        return count.get();
    }

    private boolean isStored() throws Exception {
        try (var index = storage.fetchIndex(segment, IndexType.OFFSET)) {
            return true;
        } catch (RemoteResourceNotFoundException error) {
            return false;
        }
    }

    private static <T> T on(String thread, Callable<T> call) throws Exception {
        FutureTask<T> task = new FutureTask<>(call);
        new Thread(task, thread).start();
        return task.get();
    }

    /** The call that an outage has left in flight may still fail. */
    private static <T> T retriedOn(String thread, Callable<T> call) throws Exception {
        eventually("a result", () -> {
            try {
                return on(thread, call) != null;
            } catch (ExecutionException error) {
                assertTrue(error.getCause() instanceof ReplicaNotAvailableException || error.getMessage().contains("UNAVAILABLE"), error.toString());
                return false;
            }
        });
        return on(thread, call);
    }
}

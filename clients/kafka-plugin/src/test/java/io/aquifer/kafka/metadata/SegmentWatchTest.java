package io.aquifer.kafka.metadata;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.common.collect.Streams;
import io.aquifer.kafka.GrpcRemoteLogMetadataManager;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.Eventually;
import io.aquifer.kafka.support.ScriptedMetadata;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** All partitions of a broker share one stream. */
class SegmentWatchTest {
    private static final long NOW_MS = 1_700_000_000_000L;

    private final TopicIdPartition partition = BuiltSegment.partition();
    private final GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager();
    private ScriptedMetadata service;

    @BeforeEach
    void start() throws Exception {
        service = new ScriptedMetadata();
    }

    @AfterEach
    void stop() {
        manager.close();
        service.close();
    }

    @Test
    void partitionsAreAddedAndRemovedInBoundedRequestsOfOneStream() throws Exception {
        configure(Map.of());
        Set<TopicIdPartition> many = IntStream.range(0, 12_000)
                .mapToObj(number -> new TopicIdPartition(partition.topicId(), number, partition.topic())).collect(Collectors.toSet());
        manager.onPartitionLeadershipChanges(Set.of(), many);
        Eventually.eventually("all are ready", () -> many.stream().allMatch(manager::isReady));
        assertEquals(1, service.streams());
        assertEquals(Optional.empty(), manager.highestOffsetForEpoch(many.iterator().next(), 0));
        service.breakWatch();
        Eventually.eventually("all are resumed", () -> service.watchedFrom().size() == 2 * many.size());
        manager.onStopPartitions(many);
        Eventually.eventually("the service watches none", () -> service.watched() == 0);
        assertEquals(2, service.streams());
        assertTrue(service.largestRequest() <= 500);
    }

    @Test
    void partitionThatCannotBeLoadedDelaysNoOtherAndHoldsNoCopyThread() throws Exception {
        TopicIdPartition other = BuiltSegment.partition();
        service.failLoadsOf(partition.topic());
        configure(Map.of("aquifer.metadata.loads.at.once", "1"));
        manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
        Eventually.eventually("the load is retried", () -> service.watchedFrom().size() > 1);
        manager.onPartitionLeadershipChanges(Set.of(other), Set.of());
        Eventually.eventually("the other one is loaded", () -> manager.isReady(other));
        assertFalse(manager.isReady(partition));
        assertEquals(1, service.streams());
        var copy = manager.addRemoteLogSegmentMetadata(copy(0));
        var error = assertThrows(ExecutionException.class, () -> copy.get(60, TimeUnit.SECONDS));
        assertTrue(error.getMessage().contains("cannot be watched: scripted"), error.getMessage());
        assertEquals(0, service.writes());
    }

    @Test
    void loadThatBeginsAgainKeepsNoSegmentOfTheFailedOne() throws Exception {
        RemoteLogSegmentMetadata kept = copy(200);
        service.put(1, copy(0));
        service.putNonsense(2, copy(100));
        service.put(3, kept);
        configure(Map.of());
        manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
        Eventually.eventually("the load is retried", () -> service.watchedFrom().size() > 1);
        service.forget(1, 0);
        service.forget(2, 0);
        Eventually.eventually("the partition is ready", () -> manager.isReady(partition));
        assertEquals(List.of(kept.remoteLogSegmentId()),
                Streams.stream(manager.listRemoteLogSegments(partition)).map(RemoteLogSegmentMetadata::remoteLogSegmentId).toList());
    }

    @Test
    void streamWithoutAResponseIsReplaced() throws Exception {
        service.ignoreStreams(true);
        configure(Map.of("aquifer.deadline.ms", "300"));
        manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
        Eventually.eventually("a stream is open", () -> service.streams() > 0);
        service.ignoreStreams(false);
        Eventually.eventually("the partition is ready", () -> manager.isReady(partition));
    }

    private RemoteLogSegmentMetadata copy(long start) {
        return new RemoteLogSegmentMetadata(
                new RemoteLogSegmentId(partition, Uuid.randomUuid()), start, start + 99, NOW_MS, 1, NOW_MS, 10, Map.of(0, start));
    }

    private void configure(Map<String, String> more) {
        Map<String, String> configs = new HashMap<>(more);
        configs.put("aquifer.metadata.endpoints", service.address());
        configs.put("aquifer.metadata.watch.backoff.max.ms", "50");
        manager.configure(configs);
    }
}

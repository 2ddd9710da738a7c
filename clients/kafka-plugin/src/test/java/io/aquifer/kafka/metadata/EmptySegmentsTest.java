package io.aquifer.kafka.metadata;

import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.COPY_SEGMENT_FINISHED;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.aquifer.kafka.GrpcRemoteLogMetadataManager;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.ReplicaManager;
import io.aquifer.kafka.support.ScriptedMetadata;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.junit.jupiter.api.Test;

/** A topic that was compacted before it was tiered can have segments without records. */
class EmptySegmentsTest {
    private final TopicIdPartition partition = BuiltSegment.partition();

    @Test
    void onlyALookupByTimestampPassesOverAnEmptySegment() throws Exception {
        try (ScriptedMetadata service = new ScriptedMetadata(); GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager()) {
            manager.configure(Map.of(
                    "broker.id", "1", "aquifer.metadata.endpoints", service.address(), "aquifer.metadata.ready.wait.ms", "60000"));
            service.put(1, finished(0, 0));
            service.put(2, finished(100, 10));
            manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
            assertEquals(List.of(0L, 100L), starts(manager));
            assertEquals(List.of(100L), ReplicaManager.fetchOffset(() -> starts(manager)));
        }
    }

    private List<Long> starts(GrpcRemoteLogMetadataManager manager) throws RemoteStorageException {
        List<Long> starts = new ArrayList<>();
        manager.listRemoteLogSegments(partition, 0).forEachRemaining(segment -> starts.add(segment.startOffset()));
        return starts;
    }

    private RemoteLogSegmentMetadata finished(long start, int sizeBytes) {
        return new RemoteLogSegmentMetadata(new RemoteLogSegmentId(partition, Uuid.randomUuid()), start, start + 99, 1, 1, 1, sizeBytes,
                Optional.empty(), COPY_SEGMENT_FINISHED, Map.of(0, start));
    }
}

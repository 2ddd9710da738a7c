package io.aquifer.kafka.contract;

import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.COPY_SEGMENT_FINISHED;
import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.DELETE_SEGMENT_FINISHED;
import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.DELETE_SEGMENT_STARTED;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.aquifer.kafka.support.Services;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import javax.management.ObjectName;
import org.apache.kafka.common.errors.ReplicaNotAvailableException;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** A query fails where the replica has tiered offsets that the service does not know, and nowhere else. */
class UnknownSegmentsTest extends MetadataScenario {
    @TempDir
    Path logDir;

    @BeforeEach
    void restart() throws IOException {
        manager.close();
        Files.writeString(logDir.resolve("meta.properties"), "version=1\n");
        manager = Services.metadataManager(Map.of("log.dir", logDir.toString()));
        manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
    }

    @Test
    void aPartitionThatWasNeverImportedWaitsForTheImport() throws Exception {
        replica(100, "0 0");
        assertUnknown("0 to 99", () -> starts(0));
        assertUnknown("0 to 99", () -> found(0, 50));
        assertUnknown("0 to 99", () -> manager.listRemoteLogSegments(partition));
        assertUnknown("0 to 99", () -> manager.remoteLogSize(partition, 0));
        RemoteLogSegmentMetadata segment = add(0, 99, Map.of(0, 0L));
        assertUnknown("0 to 99", () -> starts(0));
        assertEquals(1L, incomplete());
        update(segment, COPY_SEGMENT_FINISHED);
        assertEquals(List.of(0L), starts(0));
        assertEquals(0L, incomplete());
    }

    @Test
    void aPartlyImportedPartitionIsServedAroundItsGap() throws Exception {
        replica(300, "0 0");
        finished(0, 99, Map.of(0, 0L), true);
        assertUnknown("100 to 299", () -> found(0, 299));
        finished(200, 299, Map.of(0, 200L));
        var listing = manager.listRemoteLogSegments(partition, 0);
        assertEquals(0, listing.next().startOffset());
        assertUnknown("100 to 199", listing::hasNext);
        assertUnknown("100 to 199", () -> manager.nextSegmentWithTxnIndex(partition, 0, 0));
        assertTrue(found(0, 99).isPresent() && found(0, 200).isPresent());
        assertEquals(Optional.empty(), found(0, 300));
        assertEquals(2, ids(manager.listRemoteLogSegments(partition)).size());
    }

    @Test
    void aLaterSegmentDoesNotMoveTheLogStartPastLocalRecords() throws Exception {
        replica(0, "0 0");
        add(100, 199, Map.of(0, 100L));
        assertUnknown("0 to 99", () -> manager.listRemoteLogSegments(partition, 0).hasNext());
    }

    @Test
    void neitherAFailedCopyNorAnAbandonedLineageAccountsForOffsets() throws Exception {
        replica(100, "2 0");
        update(add(0, 99, Map.of(2, 0L)), DELETE_SEGMENT_STARTED);
        finished(0, 99, Map.of(1, 0L));
        update(finished(100, 199, Map.of(1, 100L)), DELETE_SEGMENT_STARTED);
        assertUnknown("0 to 99", () -> starts(2));
    }

    @Test
    void aFollowerIsComparedAgainWhenItLeads() throws Exception {
        Path empty = replica(0);
        manager.onPartitionLeadershipChanges(Set.of(), Set.of(partition));
        assertEquals(List.of(), starts(0));
        Files.delete(empty);
        replica(100, "0 0", "1 150");
        manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
        assertUnknown("0 to 99", () -> starts(0));
    }

    @Test
    void segmentsThatExpiredWhileTheBrokerWasDownAreNoGap() throws Exception {
        replica(300, "0 0", "1 100");
        for (var each : List.of(finished(0, 99, Map.of(0, 0L)), finished(100, 199, Map.of(1, 100L)))) {
            update(each, DELETE_SEGMENT_STARTED);
            update(each, DELETE_SEGMENT_FINISHED);
        }
        restart();
        assertUnknown("200 to 299", () -> starts(1));
        RemoteLogSegmentMetadata last = finished(200, 299, Map.of(1, 200L));
        assertEquals(List.of(), starts(0));
        assertEquals(List.of(200L), starts(1));
        update(last, DELETE_SEGMENT_STARTED);
        assertEquals(List.of(200L), starts(1));
        update(last, DELETE_SEGMENT_FINISHED);
        assertEquals(List.of(), starts(1));
    }

    @Test
    void localRecordsAreCopiedAgainAfterTieringWasDisabled() throws Exception {
        update(finished(0, 299, Map.of(0, 0L)), DELETE_SEGMENT_STARTED);
        replica(100, "0 100");
        assertEquals(Optional.empty(), manager.highestOffsetForEpoch(partition, 0));
        finished(100, 199, Map.of(0, 100L));
        assertEquals(Optional.of(199L), manager.highestOffsetForEpoch(partition, 0));
        checkpointLogStart(300);
        assertEquals(Optional.of(299L), manager.highestOffsetForEpoch(partition, 0));
    }

    @Test
    void eitherCheckpointShowsThatTheLogStartHasPassedAGap() throws Exception {
        replica(100, "0 0");
        checkpointLogStart(40);
        assertUnknown("40 to 99", () -> starts(0));
        replica(100, "0 60");
        assertUnknown("60 to 99", () -> starts(0));
        checkpointLogStart(120);
        assertEquals(List.of(), starts(0));
    }

    @Test
    void aReplicaThatCannotBeReadAllowsOnlyItsDeletion() throws Exception {
        assertThrows(ReplicaNotAvailableException.class, () -> starts(0));
        assertFalse(manager.listRemoteLogSegments(partition).hasNext());
        replica(0, "damaged");
        assertThrows(ReplicaNotAvailableException.class, () -> starts(0));
    }

    /** Writes a replica with these entries of "epoch offset"; returns its segment. */
    private Path replica(long localStart, String... epochs) throws IOException {
        Path dir = Files.createDirectories(logDir.resolve(partition.topicPartition().toString()));
        Files.writeString(dir.resolve("leader-epoch-checkpoint"), "0\n" + epochs.length + "\n" + String.join("\n", epochs));
        Files.writeString(dir.resolve("00000000000000000000.log.deleted"), "");
        return Files.writeString(dir.resolve(String.format("%020d.log", localStart)), "");
    }

    private void checkpointLogStart(long offset) throws IOException {
        String topic = partition.topic();
        Files.writeString(logDir.resolve("log-start-offset-checkpoint"), "0\n2\n" + topic + " 1 999\n" + topic + " 0 " + offset + "\n");
    }

    private List<Long> starts(int epoch) throws Exception {
        List<Long> found = new ArrayList<>();
        manager.listRemoteLogSegments(partition, epoch).forEachRemaining(each -> found.add(each.startOffset()));
        return found;
    }

    private static Object incomplete() throws Exception {
        return ManagementFactory.getPlatformMBeanServer().getAttribute(
                new ObjectName("io.aquifer.kafka:type=GrpcRemoteLogMetadataManager,broker=1"), "PartitionsIncomplete");
    }

    private static void assertUnknown(String offsets, Executable query) {
        String message = assertThrows(ReplicaNotAvailableException.class, query).getMessage();
        assertTrue(message.contains("offsets " + offsets + " ") && message.contains("aquifer metadata import"), message);
    }
}

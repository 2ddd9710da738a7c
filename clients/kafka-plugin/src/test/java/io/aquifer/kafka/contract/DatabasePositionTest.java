package io.aquifer.kafka.contract;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.aquifer.kafka.GrpcRemoteLogMetadataManager;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.RequiresServices;
import io.aquifer.kafka.support.Services;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The plugin keeps the database position across restarts and presents it. */
@RequiresServices
class DatabasePositionTest {
    private static final long NOW_MS = 1_700_000_000_000L;
    private static final String OF_ANOTHER_CLUSTER = "099999999999999999-1111111111111111-2222222222222222 7a9bbe18\n";

    @TempDir
    Path logDir;

    @Test
    void everyAcknowledgedWriteAdvancesTheFile() throws Exception {
        Files.writeString(file(), OF_ANOTHER_CLUSTER.replace("111", "333"));  // fails its checksum
        write();
        String first = Files.readString(file());
        write();
        String second = Files.readString(file());
        assertEquals(OF_ANOTHER_CLUSTER.length(), second.length());
        assertTrue(second.compareTo(first) > 0, second);
    }

    @Test
    void brokerOfAnotherDatabaseIsRefused() throws Exception {
        Files.writeString(file(), OF_ANOTHER_CLUSTER);
        ExecutionException error = assertThrows(ExecutionException.class, this::write);
        assertTrue(error.getCause().getMessage().contains("aquifer metadata rebuild"), error.toString());
        assertEquals(OF_ANOTHER_CLUSTER, Files.readString(file()));
    }

    private Path file() {
        return logDir.resolve("database-position");
    }

    private void write() throws Exception {
        TopicIdPartition partition = BuiltSegment.partition();
        try (GrpcRemoteLogMetadataManager manager = Services.metadataManager(Map.of("log.dir", logDir.toString()))) {
            manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
            RemoteLogSegmentId id = new RemoteLogSegmentId(partition, Uuid.randomUuid());
            manager.addRemoteLogSegmentMetadata(new RemoteLogSegmentMetadata(id, 0, 99, NOW_MS, 1, NOW_MS, 10, Map.of(0, 0L)))
                    .get(120, TimeUnit.SECONDS);
        }
    }
}

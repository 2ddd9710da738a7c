package io.aquifer.kafka.metadata;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.FinalLogStart;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedLog;
import io.aquifer.kafka.broker.LogDirs;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class FinalLogStartsTest {
    @Test
    void aRisenStartIsReportedOnceTheLeadershipEnds(@TempDir Path logDir) throws IOException {
        Path folder = Files.createDirectory(logDir.resolve("orders-0"));
        Files.createFile(folder.resolve("00000000000000000000.log"));
        Files.writeString(folder.resolve("leader-epoch-checkpoint"), "0\n1\n3 10\n");
        Uuid topicId = Uuid.randomUuid();
        ReportedLog log = ReportedLog.newBuilder().setLeaderEpoch(3).build();
        // Partition 1 has left the broker.
        Map<TopicIdPartition, ReportedLog> led = Map.of(
                new TopicIdPartition(topicId, 0, "orders"), log, new TopicIdPartition(topicId, 1, "orders"), log);
        FinalLogStarts starts = new FinalLogStarts(new LogDirs(Optional.of(logDir)));
        starts.reported(led);

        assertEquals(List.of(), starts.measure(led));
        assertEquals(List.of(FinalLogStart.newBuilder().setTopicId(topicId.toString()).setLeaderEpoch(3).setLogStartOffset(10).build()),
                starts.measure(Map.of()));
        assertTrue(starts.hasRisen());
        starts.reported(Map.of(new TopicIdPartition(topicId, 0, "orders"), log.toBuilder().setLogStartOffset(10).build()));
        assertFalse(starts.hasRisen());
    }
}

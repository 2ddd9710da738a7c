package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.FinalLogStart;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaBrokerReport;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedLog;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedReplica;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedTopic;
import io.aquifer.kafka.broker.KafkaMetrics;
import io.aquifer.kafka.broker.LocalReplica;
import io.aquifer.kafka.broker.LogDirs;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;

/**
 * Measures a partition's log start once more when the broker stops leading it. Without a next leader, read replicas would
 * go on serving the records that were deleted after the last report. Thread-safe.
 */
final class FinalLogStarts {
    private final LogDirs logDirs;
    private volatile Map<TopicIdPartition, ReportedLog> reported = Map.of();

    FinalLogStarts(LogDirs logDirs) {
        this.logDirs = logDirs;
    }

    /** The logs that a report has as a leader's. */
    static Map<TopicIdPartition, ReportedLog> ledIn(KafkaBrokerReport report) {
        Map<TopicIdPartition, ReportedLog> led = new HashMap<>();
        for (ReportedTopic topic : report.getTopicsList()) {
            Uuid topicId = Uuid.fromString(topic.getTopicId());
            for (ReportedReplica replica : topic.getReplicasList()) {
                if (replica.hasLed()) {
                    led.put(new TopicIdPartition(topicId, replica.getPartition(), topic.getName()), replica.getLed());
                }
            }
        }
        return led;
    }

    /** Notes the leaders' logs that the service has now. */
    void reported(Map<TopicIdPartition, ReportedLog> led) {
        reported = led;
    }

    /** Whether a partition of the last report has deleted records since. */
    boolean hasRisen() {
        return reported.entrySet().stream().anyMatch(each -> logStart(each.getKey().topicPartition()) > each.getValue().getLogStartOffset());
    }

    /** The log starts that have risen since the last report, among the partitions that are no longer led. */
    List<FinalLogStart> measure(Map<TopicIdPartition, ReportedLog> stillLed) {
        List<FinalLogStart> starts = new ArrayList<>();
        reported.forEach((partition, log) -> {
            long start = stillLed.containsKey(partition) ? 0 : logStart(partition.topicPartition());
            if (start > log.getLogStartOffset()) {
                starts.add(FinalLogStart.newBuilder().setTopicId(partition.topicId().toString()).setPartition(partition.partition())
                        .setLeaderEpoch(log.getLeaderEpoch()).setLogStartOffset(start).build());
            }
        });
        return starts;
    }

    /** A replica's log start, or 0 if the replica has left the broker. */
    private long logStart(TopicPartition partition) {
        OptionalLong gauge = KafkaMetrics.ofLog("LogStartOffset", partition);
        if (gauge.isPresent()) {
            return gauge.getAsLong();
        }
        Optional<Path> folder = logDirs.folder(partition);
        try {
            return folder.isEmpty() ? 0 : LocalReplica.read(folder.get()).logStart();
        } catch (IOException error) {
            return 0;
        }
    }
}

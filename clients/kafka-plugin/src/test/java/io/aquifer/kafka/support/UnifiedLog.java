package io.aquifer.kafka.support;

import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.MetricName;
import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.NavigableMap;
import java.util.Optional;
import java.util.TreeMap;
import java.util.function.Supplier;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;

/** The files, gauges and members of Kafka's log that the plugin reads. A record has one byte. The tests with real brokers use Kafka's. */
public final class UnifiedLog implements AutoCloseable {
    /** Kafka's class of this name, through whose gauges the plugin finds the log. */
    public record Partition(Optional<UnifiedLog> log) {
        long replicas() {
            return 1;
        }
    }

    private final TopicPartition partition;
    private final Path folder;
    /** Sizes by base offset. */
    private final NavigableMap<Long, Long> segments = new TreeMap<>();
    private long logStart;
    private long highestOffsetInRemoteStorage = -1;

    /** A log in leader epoch 0 with segments at these base offsets; the last number is the log end offset. */
    public UnifiedLog(Path logDir, TopicPartition partition, List<Long> bounds) throws IOException {
        this.partition = partition;
        folder = Files.createDirectories(logDir.resolve(partition.toString()));
        for (int index = 1; index < bounds.size(); index++) {
            segments.put(bounds.get(index - 1), bounds.get(index) - bounds.get(index - 1));
            Files.createFile(file(bounds.get(index - 1)));
        }
        Files.writeString(folder.resolve("leader-epoch-checkpoint"), "0\n1\n0 0\n");
        KafkaYammerMetrics.defaultRegistry().newGauge(replicasCount(), gaugeOf(new Partition(Optional.of(this))::replicas));
    }

    public File dir() {
        return folder.toFile();
    }

    public long logStartOffset() {
        return logStart;
    }

    public long logEndOffset() {
        return segments.lastKey() + segments.lastEntry().getValue();
    }

    public void raiseLogStart(long offset) {
        logStart = Math.max(logStart, offset);
    }

    public void raiseCopied(long offset) {
        highestOffsetInRemoteStorage = Math.max(highestOffsetInRemoteStorage, offset);
    }

    /** The bytes that Kafka takes for not copied. Before 4.4 they include a segment that begins at the copied offset. */
    public long onlyLocalSize(boolean isInclusive) {
        return segments.tailMap(highestOffsetInRemoteStorage, isInclusive).values().stream().mapToLong(Long::longValue).sum();
    }

    /** Removes the segments below the log start, as the check of local retention does. */
    public void deleteBelowLogStart() throws IOException {
        while (segments.size() > 1 && segments.higherKey(segments.firstKey()) <= logStart) {
            Files.delete(file(segments.pollFirstEntry().getKey()));
        }
    }

    @Override
    public void close() {
        KafkaYammerMetrics.defaultRegistry().removeMetric(replicasCount());
    }

    private Path file(long base) {
        return folder.resolve("%020d.log".formatted(base));
    }

    private MetricName replicasCount() {
        return new MetricName("kafka.cluster", "Partition", "ReplicasCount", null,
                "kafka.cluster:type=Partition,name=ReplicasCount,topic=" + partition.topic() + ",partition=" + partition.partition());
    }

    private static Gauge<Long> gaugeOf(Supplier<Long> source) {
        return new Gauge<>() {
            @Override
            public Long value() {
                return source.get();
            }
        };
    }
}

package io.aquifer.kafka.broker;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.MetricName;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.function.Supplier;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** The runs of tests/history/apache compare the same values with those of real brokers. */
class KafkaMetricsTest {
    private static final TopicPartition PARTITION = new TopicPartition("reloaded", 0);

    /** Has the methods of Kafka's {@code UnifiedLog}. */
    public record Log(long logStartOffset, long logEndOffset, long size) {
    }

    /** Has the method of Kafka's class, whose Scala {@code Option} is read like an {@code Optional}. */
    public record Partition(Optional<Log> log) {
    }

    private final List<MetricName> registered = new ArrayList<>();

    @AfterEach
    void removeGauges() {
        registered.forEach(KafkaYammerMetrics.defaultRegistry()::removeMetric);
    }

    @Test
    void aDeletedLogThatKeptTheGaugesIsIgnored() {
        Log deleted = new Log(300, 400, 0);
        register("kafka.log:type=Log,name=LogStartOffset", deleted::logStartOffset);
        register("kafka.log:type=Log,name=LogEndOffset", deleted::logEndOffset);
        register("kafka.log:type=Log,name=Size", deleted::size);
        register("kafka.cluster:type=Partition,name=ReplicasCount", new Partition(Optional.of(new Log(5, 20, 1000)))::hashCode);

        assertEquals(OptionalLong.of(5), KafkaMetrics.ofLog("LogStartOffset", PARTITION));
        assertEquals(OptionalLong.of(20), KafkaMetrics.ofLog("LogEndOffset", PARTITION));
        assertEquals(OptionalLong.of(1000), KafkaMetrics.ofLog("Size", PARTITION));
    }

    @Test
    void theGaugeAnswersIfThePartitionCannotBeReached() {
        register("kafka.log:type=Log,name=LogEndOffset", () -> 7);
        register("kafka.cluster:type=Partition,name=ReplicasCount", () -> 3);

        assertEquals(OptionalLong.of(7), KafkaMetrics.ofLog("LogEndOffset", PARTITION));
        assertEquals(OptionalLong.empty(), KafkaMetrics.ofLog("Size", PARTITION));
    }

    private void register(String prefix, Supplier<Number> metric) {
        MetricName name = new MetricName("", "", "", null, prefix + ",topic=reloaded,partition=0");
        registered.add(name);
        KafkaYammerMetrics.defaultRegistry().newGauge(name, new Gauge<Number>() {
            @Override
            public Number value() {
                return metric.get();
            }
        });
    }
}

package io.aquifer.kafka.broker;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.MetricName;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.function.Supplier;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.AbstractConfig;
import org.apache.kafka.common.config.ConfigDef;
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

    /** Has the method of Kafka's class. */
    public record BrokerServer(AbstractConfig config) {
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

    @Test
    void theZoneIsTheRackOfTheBrokerUnlessAPropertyNamesAnother() {
        Settings plain = Settings.parse(Role.STORAGE, Map.of("aquifer.storage.endpoints", "storage:7100"));
        assertEquals("", BrokerRack.zone(plain));
        ConfigDef keys = new ConfigDef().define("broker.rack", ConfigDef.Type.STRING, ConfigDef.Importance.LOW, "");
        registerAs("kafka.server:type=KafkaServer,name=BrokerState", new BrokerServer(new AbstractConfig(keys, Map.of("broker.rack", "a")))::hashCode);

        assertEquals("a", BrokerRack.zone(plain));
        for (String zone : List.of("b", "")) {
            assertEquals(zone, BrokerRack.zone(Settings.parse(Role.STORAGE, Map.of("aquifer.storage.endpoints", "storage:7100", "aquifer.zone", zone))));
        }
    }

    private void register(String prefix, Supplier<Number> metric) {
        registerAs(prefix + ",topic=reloaded,partition=0", metric);
    }

    private void registerAs(String jmxName, Supplier<Number> metric) {
        MetricName name = new MetricName("", "", "", null, jmxName);
        registered.add(name);
        KafkaYammerMetrics.defaultRegistry().newGauge(name, new Gauge<Number>() {
            @Override
            public Number value() {
                return metric.get();
            }
        });
    }
}

package io.aquifer.kafka.broker;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.common.config.AbstractConfig;
import org.slf4j.LoggerFactory;

/** Finds the broker's zone. Kafka does not pass {@code broker.rack} to plugins, so it is read from the server behind a gauge. */
public final class BrokerRack {
    /** The second is the server of Kafka 3.9 with ZooKeeper. */
    private static final Set<String> SERVERS = Set.of("BrokerServer", "KafkaServer");

    private BrokerRack() {
    }

    /** Returns {@code aquifer.zone} if it is set, or else {@code broker.rack}; empty without either. */
    public static String zone(Settings settings) {
        return settings.text(Property.ZONE).or(() -> KafkaMetrics.stateGauge().flatMap(BrokerRack::behind)).orElse("");
    }

    private static Optional<String> behind(Object gauge) {
        try {
            Object server = Captured.in(gauge, SERVERS).orElseThrow(() -> new NoSuchFieldException("no gauge refers to the server"));
            return Optional.ofNullable(((AbstractConfig) server.getClass().getMethod("config").invoke(server)).getString("broker.rack"));
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            LoggerFactory.getLogger(BrokerRack.class).warn("broker.rack cannot be read ({}), so no zone is preferred; set {}",
                    LiveLogs.describe(error), Property.ZONE.key());
            return Optional.empty();
        }
    }
}

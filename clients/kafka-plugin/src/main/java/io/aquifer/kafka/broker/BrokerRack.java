package io.aquifer.kafka.broker;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import java.util.Optional;
import org.slf4j.LoggerFactory;

/** Finds the broker's zone. */
public final class BrokerRack {
    private BrokerRack() {
    }

    /** Returns {@code aquifer.zone} if it is set, or else {@code broker.rack}; empty without either. */
    public static String zone(Settings settings) {
        return settings.text(Property.ZONE).or(() -> KafkaMetrics.stateGauge().flatMap(BrokerRack::behind)).orElse("");
    }

    private static Optional<String> behind(Object gauge) {
        try {
            return Optional.ofNullable(BrokerSettings.behind(gauge).getString("broker.rack"));
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            LoggerFactory.getLogger(BrokerRack.class).warn("broker.rack cannot be read ({}), so no zone is preferred; set {}",
                    LiveLogs.describe(error), Property.ZONE.key());
            return Optional.empty();
        }
    }
}

package io.aquifer.kafka.broker;

import java.util.Optional;
import java.util.Set;
import org.apache.kafka.common.config.AbstractConfig;
import org.slf4j.LoggerFactory;

/** Reads settings of the broker that Kafka does not pass to plugins, from the server behind a gauge. */
public final class BrokerSettings {
    /** The second is the server of Kafka 3.9 with ZooKeeper. */
    private static final Set<String> SERVERS = Set.of("BrokerServer", "KafkaServer");
    private static final String AUTHORIZER = "authorizer.class.name";

    private BrokerSettings() {
    }

    /** Whether the broker has an authorizer; empty if that cannot be read, and outside a broker. */
    public static Optional<Boolean> hasAuthorizer() {
        return KafkaMetrics.stateGauge().flatMap(gauge -> {
            try {
                String name = behind(gauge).getString(AUTHORIZER);
                return Optional.of(name != null && !name.isBlank());
            } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
                LoggerFactory.getLogger(BrokerSettings.class).warn("{} cannot be read ({}), so read replicas take this broker's topics for"
                        + " protected; use a supported Kafka release", AUTHORIZER, LiveLogs.describe(error));
                return Optional.empty();
            }
        });
    }

    /** The settings of the server that has this gauge of its state. */
    static AbstractConfig behind(Object gauge) throws ReflectiveOperationException {
        Object server = Captured.in(gauge, SERVERS).orElseThrow(() -> new NoSuchFieldException("no gauge refers to the server"));
        return (AbstractConfig) server.getClass().getMethod("config").invoke(server);
    }
}

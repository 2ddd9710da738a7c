package io.aquifer.kafka.metadata;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import javax.management.MalformedObjectNameException;
import javax.management.ObjectName;
import org.apache.kafka.common.TopicPartition;
import org.slf4j.LoggerFactory;

/** Finds replicas in the broker's log directories. Thread-safe. */
final class LogDirs {
    private static final String METRICS = "org.apache.kafka.server.metrics.KafkaYammerMetrics";

    private final Optional<Path> first;
    private Set<Path> all;

    LogDirs(Optional<Path> first) {
        this.first = first;
    }

    /**
     * The partition's replica; empty if the plugin runs outside a broker.
     *
     * @throws IOException it cannot be read, as while Kafka moves or deletes it.
     */
    Optional<LocalReplica> replica(TopicPartition partition) throws IOException {
        Set<Path> dirs = all();
        for (Path dir : dirs) {
            if (Files.isDirectory(dir.resolve(partition.toString()))) {
                return Optional.of(LocalReplica.read(dir, partition));
            }
        }
        if (dirs.stream().anyMatch(dir -> Files.exists(dir.resolve("meta.properties")))) {
            throw new IOException("it is in none of " + dirs);
        }
        return Optional.empty();
    }

    private synchronized Set<Path> all() {
        if (all == null) {
            all = new HashSet<>();
            first.ifPresent(dir -> {
                all.add(dir);
                all.addAll(fromMetrics());
            });
        }
        return all;
    }

    /**
     * Kafka tells a plugin only its first directory, but has a gauge for each. The registry is read directly, because
     * {@code metrics.jmx.exclude} can hide them from JMX.
     */
    private static Set<Path> fromMetrics() {
        Set<Path> found = new HashSet<>();
        try {
            Object registry = Class.forName(METRICS).getMethod("defaultRegistry").invoke(null);
            for (Object name : ((Map<?, ?>) registry.getClass().getMethod("allMetrics").invoke(registry)).keySet()) {
                if (name.toString().contains("name=LogDirectoryOffline,logDirectory=")) {
                    String dir = new ObjectName(name.toString()).getKeyProperty("logDirectory");
                    found.add(Path.of(dir.startsWith("\"") ? ObjectName.unquote(dir) : dir));
                }
            }
        } catch (ReflectiveOperationException | MalformedObjectNameException | LinkageError error) {
            LoggerFactory.getLogger(LogDirs.class).warn(
                    "Only partitions in the first log directory can be tiered ({}); use a supported Kafka release", error.toString());
        }
        return found;
    }
}

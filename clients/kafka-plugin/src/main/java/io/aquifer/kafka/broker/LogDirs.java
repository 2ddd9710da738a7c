package io.aquifer.kafka.broker;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Stream;
import javax.management.MalformedObjectNameException;
import javax.management.ObjectName;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.TopicPartition;

/** Finds replicas in the broker's log directories. Kafka names at most the first to a plugin, but has a gauge for each. Thread-safe. */
public final class LogDirs {
    private final Optional<Path> first;
    private Map<Path, String> gauges;

    /** The directories of this JVM's broker. */
    public LogDirs(Optional<Path> first) {
        this.first = first;
    }

    /** All of them; none outside a broker. */
    public List<Path> all() {
        return List.copyOf(gauges().keySet());
    }

    /** The folder of the partition's replica. */
    public Optional<Path> folder(TopicPartition partition) {
        return folders(partition).findFirst();
    }

    /** The folders with the partition's name. There are two at the end of a move to another log directory. */
    Stream<Path> folders(TopicPartition partition) {
        return gauges().keySet().stream().map(dir -> dir.resolve(partition.toString())).filter(Files::isDirectory);
    }

    /**
     * The partition's replica; empty if the plugin runs outside a broker.
     *
     * @throws IOException it cannot be read, as while Kafka moves or deletes it.
     */
    public Optional<LocalReplica> replica(TopicPartition partition) throws IOException {
        Optional<Path> folder = folder(partition);
        if (folder.isPresent()) {
            return Optional.of(LocalReplica.read(folder.get(), partition));
        }
        if (all().stream().anyMatch(dir -> Files.exists(dir.resolve("meta.properties")))) {
            throw new IOException("it is in none of " + all());
        }
        return Optional.empty();
    }

    /** Whether the broker has a replica of this very topic, in a directory that is known to be online. */
    public boolean serves(TopicIdPartition partition) throws IOException {
        Optional<Path> folder = folder(partition.topicPartition());
        if (folder.isEmpty() || KafkaMetrics.value(gauges().get(folder.get().getParent())).orElse(1) != 0) {
            return false;
        }
        try {
            return Files.readString(folder.get().resolve("partition.metadata")).contains(partition.topicId().toString());
        } catch (NoSuchFileException error) {
            return false;
        }
    }

    /** The name of each directory's gauge {@code LogDirectoryOffline}. */
    private synchronized Map<Path, String> gauges() {
        if (gauges == null) {
            gauges = new LinkedHashMap<>();
            first.ifPresent(dir -> gauges.put(dir.toAbsolutePath(), ""));
            KafkaMetrics.names("name=LogDirectoryOffline,logDirectory=").stream().sorted().forEach(name -> gauges.put(dirOf(name), name));
        }
        return gauges;
    }

    private static Path dirOf(String gauge) {
        try {
            String dir = new ObjectName(gauge).getKeyProperty("logDirectory");
            return Path.of(dir.startsWith("\"") ? ObjectName.unquote(dir) : dir);
        } catch (MalformedObjectNameException error) {
            throw new IllegalStateException("Kafka has a metric with an invalid name: " + gauge, error);
        }
    }
}

package io.aquifer.kafka.broker;

import java.lang.reflect.Constructor;
import java.lang.reflect.Method;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.stream.Stream;
import org.apache.kafka.common.TopicPartition;
import org.slf4j.LoggerFactory;

/**
 * The broker's own metrics, which tell what Kafka's plugin interfaces do not. The registry is read directly, because
 * {@code metrics.jmx.exclude} can hide them from JMX. Outside a broker there are none.
 */
public final class KafkaMetrics {
    /** The gauge through which a partition's log is found. */
    static final String PARTITION_GAUGE = "ReplicasCount";
    private static final String STATE_GAUGE = "kafka.server:type=KafkaServer,name=BrokerState";
    private static final long RUNNING = 3;
    private static final long UNKNOWN = 127;
    private static final Optional<Registry> REGISTRY = Registry.find();

    private KafkaMetrics() {
    }

    /** Whether the broker is still applying the cluster's metadata for the first time. */
    public static boolean isStarting() {
        return state() < RUNNING || state() == UNKNOWN;
    }

    /** Whether the broker has caught up with the cluster's metadata, and is not shutting down. */
    public static boolean isRunning() {
        return state() == RUNNING;
    }

    /** {@code LogStartOffset}, {@code LogEndOffset} or {@code Size} of a local log. Its gauge is the last resort; see {@link LiveLogs}. */
    public static OptionalLong ofLog(String name, TopicPartition partition) {
        OptionalLong live = liveLog(partition, false).map(log -> LiveLogs.value(log, name)).orElse(OptionalLong.empty());
        return live.isPresent() ? live : ofPartition("kafka.log:type=Log,name=" + name, partition);
    }

    /** The highest timestamp in a log's active segment. */
    public static OptionalLong newestActiveTimestamp(TopicPartition partition) {
        return liveLog(partition, false).map(LiveLogs::newestActiveTimestamp).orElse(OptionalLong.empty());
    }

    /** The {@code UnifiedLog} that a partition uses now, or else the future one in another log directory. */
    static Optional<Object> liveLog(TopicPartition partition, boolean isFuture) {
        return namesOf("kafka.cluster:type=Partition,name=" + PARTITION_GAUGE, partition)
                .flatMap(name -> REGISTRY.map(all -> all.metric(name)).stream()).findFirst().flatMap(gauge -> LiveLogs.behind(gauge, isFuture));
    }

    /** The offsets from the last stable one to the high watermark. */
    public static long unstableOffsets(TopicPartition partition) {
        return ofPartition("kafka.cluster:type=Partition,name=LastStableOffsetLag", partition).orElse(0);
    }

    /** The failed runs of a topic's copy tasks, including those that never reached a plugin. */
    public static long copyErrors(String topic) {
        return value("kafka.server:type=BrokerTopicMetrics,name=RemoteCopyErrorsPerSec,topic=" + topic).orElse(0);
    }

    /** The remote fetches that were answered because {@code remote.fetch.max.wait.ms} had passed. */
    static long expiredRemoteFetches() {
        return value("kafka.server:type=DelayedRemoteFetchMetrics,name=ExpiresPerSec").orElse(0);
    }

    /** Whether no thread for copies is idle. */
    static boolean areCopiersBusy() {
        return REGISTRY.flatMap(all -> all.number("kafka.log.remote:type=RemoteLogManager,name=RemoteLogManagerTasksAvgIdlePercent"))
                .filter(idle -> idle.doubleValue() <= 0).isPresent();
    }

    /** The threads that read from remote storage. Kafka 4.2 has renamed their gauge, and keeps the former name for now. */
    static Optional<ThreadPoolExecutor> readerPool() {
        try {
            for (String group : List.of("kafka.log.remote", "org.apache.kafka.storage.internals.log")) {
                Object gauge = REGISTRY.map(all -> all.metric(group + ":type=RemoteStorageThreadPool,name=RemoteLogReaderTaskQueueSize")).orElse(null);
                if (Captured.in(gauge, Set.of("RemoteStorageThreadPool")).orElse(null) instanceof ThreadPoolExecutor pool) {
                    return Optional.of(pool);
                }
            }
        } catch (IllegalAccessException error) {
            // The queue is not watched then.
        }
        return Optional.empty();
    }

    /** The gauge of the broker's state, which exists before Kafka configures a plugin. */
    static Optional<Object> stateGauge() {
        return REGISTRY.map(all -> all.metric(STATE_GAUGE));
    }

    /** Whether the registry was found. */
    static boolean isReadable() {
        return REGISTRY.isPresent();
    }

    /** The JMX names that contain a text. */
    static List<String> names(String part) {
        return REGISTRY.stream().flatMap(each -> each.metrics().keySet().stream()).map(Object::toString)
                .filter(each -> each.contains(part)).toList();
    }

    /** The value of a gauge or the count of a meter, by its JMX name. */
    static OptionalLong value(String name) {
        return REGISTRY.map(each -> each.value(name)).orElse(OptionalLong.empty());
    }

    private static long state() {
        return value(STATE_GAUGE).orElse(RUNNING);
    }

    private static OptionalLong ofPartition(String prefix, TopicPartition partition) {
        return namesOf(prefix, partition).flatMapToLong(name -> value(name).stream()).findFirst();
    }

    private static Stream<String> namesOf(String prefix, TopicPartition partition) {
        String topic = ",topic=" + partition.topic();
        String number = ",partition=" + partition.partition();
        // Some releases do not fix the order of the tags.
        return Stream.of(prefix + topic + number, prefix + number + topic);
    }

    /** Yammer's registry, whose classes are not part of the plugin API. */
    private record Registry(Map<?, ?> metrics, Constructor<?> key, Method gauge, Method meter) {
        static Optional<Registry> find() {
            try {
                Object registry = Class.forName("org.apache.kafka.server.metrics.KafkaYammerMetrics").getMethod("defaultRegistry").invoke(null);
                return Optional.of(new Registry(
                        (Map<?, ?>) registry.getClass().getMethod("allMetrics").invoke(registry),
                        type("MetricName").getConstructor(String.class, String.class, String.class, String.class, String.class),
                        type("Gauge").getMethod("value"),
                        type("Metered").getMethod("count")));
            } catch (ReflectiveOperationException | LinkageError error) {
                LoggerFactory.getLogger(KafkaMetrics.class).warn("The broker's metrics cannot be read ({}), so only partitions in"
                        + " the first log directory can be tiered; use a supported Kafka release", error.toString());
                return Optional.empty();
            }
        }

        /** The metric with a JMX name, or null. */
        Object metric(String name) {
            try {
                // Keys are equal if their JMX names are.
                return metrics.get(key.newInstance("", "", "", null, name));
            } catch (ReflectiveOperationException error) {
                return null;
            }
        }

        OptionalLong value(String name) {
            return number(name).map(number -> OptionalLong.of(number.longValue())).orElse(OptionalLong.empty());
        }

        Optional<Number> number(String name) {
            try {
                Object metric = metric(name);
                Method read = gauge.getDeclaringClass().isInstance(metric) ? gauge : meter;
                return metric != null && read.invoke(metric) instanceof Number number ? Optional.of(number) : Optional.empty();
            } catch (ReflectiveOperationException error) {
                // The gauge of a log fails while Kafka closes it.
                return Optional.empty();
            }
        }

        private static Class<?> type(String name) throws ClassNotFoundException {
            return Class.forName("com.yammer.metrics.core." + name);
        }
    }
}

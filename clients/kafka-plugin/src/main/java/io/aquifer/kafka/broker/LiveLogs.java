package io.aquifer.kafka.broker;

import io.aquifer.kafka.telemetry.LogThrottle;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.slf4j.LoggerFactory;

/**
 * Finds the log that a partition uses now, through a gauge of Kafka's {@code Partition}. Nothing is written. Thread-safe.
 *
 * <p>The gauges of a log are not reliable. A starting broker also loads the folders of removed replicas and deleted topics, and the
 * first log of a name keeps the gauges of that name until the next restart.
 */
final class LiveLogs {
    private static final LogThrottle WARNINGS = new LogThrottle();
    /** A search among a log's hundreds of methods would be repeated for each partition in every report. */
    private static final ClassValue<Map<String, Method>> METHODS = new ClassValue<>() {
        @Override
        protected Map<String, Method> computeValue(Class<?> type) {
            return new ConcurrentHashMap<>();
        }
    };
    private static volatile String mismatch = "";

    private LiveLogs() {
    }

    /** The current or future {@code UnifiedLog} of the partition that has this gauge; empty if there is none, or it cannot be reached. */
    static Optional<Object> behind(Object partitionGauge, boolean isFuture) {
        try {
            Object partition = Captured.in(partitionGauge, Set.of("Partition"))
                    .orElseThrow(() -> new NoSuchFieldException("no gauge refers to the partition"));
            Object option = call(partition, isFuture ? "futureLog" : "log");
            return (Boolean) call(option, "isEmpty") ? Optional.empty() : Optional.of(call(option, "get"));
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            warn(error);
            return Optional.empty();
        }
    }

    /** What a log's gauge of this name would show. */
    static OptionalLong value(Object log, String gauge) {
        try {
            return OptionalLong.of((Long) call(log, Character.toLowerCase(gauge.charAt(0)) + gauge.substring(1)));
        } catch (InvocationTargetException error) {
            // Kafka is closing the log.
            return OptionalLong.empty();
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            warn(error);
            return OptionalLong.empty();
        }
    }

    /** The highest timestamp in a log's active segment. No shield depends on it. */
    static OptionalLong newestActiveTimestamp(Object log) {
        try {
            return OptionalLong.of((Long) call(call(log, "activeSegment"), "maxTimestampSoFar"));
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            return OptionalLong.empty();
        }
    }

    /** Why a log could not be reached, if the cause lasts as long as this release of Kafka; otherwise empty. */
    static String mismatch() {
        return mismatch;
    }

    /** An error of reflection in a few words. */
    static String describe(Throwable error) {
        return error.getClass().getSimpleName() + ": " + error.getMessage();
    }

    private static Object call(Object target, String name) throws ReflectiveOperationException {
        Map<String, Method> methods = METHODS.get(target.getClass());
        Method method = methods.get(name);
        if (method == null) {
            method = target.getClass().getMethod(name);
            methods.put(name, method);
        }
        return method.invoke(target);
    }

    private static void warn(Throwable error) {
        if (!(error instanceof InvocationTargetException)) {
            mismatch = describe(error);
        }
        if (WARNINGS.tryAcquire()) {
            LoggerFactory.getLogger(LiveLogs.class).warn("The broker's logs cannot be read ({}), so reports may have the offsets of a removed"
                    + " replica, a partition may exceed retention.bytes, and a new replica may forget its producers; use a supported Kafka release", error.toString());
        }
    }
}

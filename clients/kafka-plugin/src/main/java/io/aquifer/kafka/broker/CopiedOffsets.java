package io.aquifer.kafka.broker;

import io.aquifer.kafka.telemetry.LogThrottle;
import java.io.File;
import java.io.IOException;
import java.lang.reflect.Method;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Optional;
import org.apache.kafka.common.TopicPartition;
import org.slf4j.LoggerFactory;

/**
 * Reads what Kafka's own log believes to be copied, {@code UnifiedLog.highestOffsetInRemoteStorage}. No interface or metric has
 * that value, but {@link LiveLogs} finds the log. Nothing is written. Thread-safe.
 */
public final class CopiedOffsets {
    private final LogDirs logDirs;
    private final LogThrottle warnings = new LogThrottle();

    /** The offsets of this JVM's broker. */
    public CopiedOffsets(LogDirs logDirs) {
        this.logDirs = logDirs;
    }

    /** A lower bound of the offset from now on, since Kafka only raises it; -1 if it is unset or cannot be read. */
    public long atLeast(TopicPartition partition) {
        Optional<Object> live = KafkaMetrics.liveLog(partition, false);
        if (live.isEmpty()) {
            return -1;
        }
        try {
            Object log = live.get();
            long offset = (Long) call(log, "highestOffsetInRemoteStorage");
            // At the end of a move to another log directory, the new log takes the folder's name before the partition uses it.
            List<Path> folders = logDirs.folders(partition).toList();
            Path own = ((File) call(log, "dir")).toPath();
            for (Path folder : folders) {
                if (!Files.isSameFile(folder, own)) {
                    return -1;
                }
            }
            return folders.isEmpty() ? -1 : offset;
        } catch (IOException error) {
            return -1;
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            if (warnings.tryAcquire()) {
                LoggerFactory.getLogger(CopiedOffsets.class).warn("The broker's highest copied offsets cannot be read ({}), so a partition"
                        + " may exceed retention.bytes by the size of its local log; use a supported Kafka release", error.toString());
            }
            return -1;
        }
    }

    private static Object call(Object log, String name) throws ReflectiveOperationException {
        Method method = log.getClass().getDeclaredMethod(name);
        // Kafka 4.1 and 4.2 keep the offset package-private.
        method.setAccessible(true);
        return method.invoke(log);
    }
}

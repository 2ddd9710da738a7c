package io.aquifer.kafka.broker;

import io.aquifer.kafka.telemetry.LogThrottle;
import java.io.File;
import java.io.IOException;
import java.lang.reflect.Field;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Optional;
import org.apache.kafka.common.TopicPartition;
import org.slf4j.LoggerFactory;

/**
 * What Kafka's own log believes to be copied, {@code UnifiedLog.highestOffsetInRemoteStorage}. No interface or metric has
 * that value, but {@link LiveLogs} finds the log. Thread-safe.
 */
public final class CopiedOffsets {
    private final LogDirs logDirs;
    private final LogThrottle warnings = new LogThrottle();

    /** The offsets of this JVM's broker. */
    public CopiedOffsets(LogDirs logDirs) {
        this.logDirs = logDirs;
    }

    /** A lower bound of the offset for as long as the partition is tiered, since Kafka only raises it; -1 if it is unset or cannot be read. */
    public long atLeast(TopicPartition partition) {
        try {
            Optional<Object> log = KafkaMetrics.liveLog(partition, false);
            if (log.isEmpty()) {
                return -1;
            }
            long offset = offsetField(log.get().getClass()).getLong(log.get());
            // At the end of a move to another log directory, the new log takes the folder's name before the partition uses it.
            List<Path> folders = logDirs.folders(partition).toList();
            Path own = ((File) log.get().getClass().getMethod("dir").invoke(log.get())).toPath();
            for (Path folder : folders) {
                if (!Files.isSameFile(folder, own)) {
                    return -1;
                }
            }
            return folders.isEmpty() ? -1 : offset;
        } catch (IOException error) {
            return -1;
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            warn(error);
            return -1;
        }
    }

    /**
     * Unsets the offset of a partition that is no longer tiered, as a restart would. Kafka keeps it although the copies are deleted, and
     * once tiering is enabled again, local retention would delete records that have no copy yet.
     */
    public void unset(TopicPartition partition) {
        try {
            Optional<Object> log = KafkaMetrics.liveLog(partition, false);
            if (log.isPresent()) {
                offsetField(log.get().getClass()).setLong(log.get(), -1);
            }
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            warn(error);
        }
    }

    private void warn(Throwable error) {
        if (warnings.tryAcquire()) {
            LoggerFactory.getLogger(CopiedOffsets.class).warn("The broker's highest copied offsets cannot be read ({}), so a partition may"
                    + " exceed retention.bytes by its local size, and brokers must restart before a topic is tiered a second time;"
                    + " use a supported Kafka release", error.toString());
        }
    }

    /** The field of a class of logs. */
    static Field offsetField(Class<?> log) throws NoSuchFieldException {
        // The log is written in Scala until 4.0.
        String prefix = log.getName().startsWith("kafka.") ? "_" : "";
        Field field = log.getDeclaredField(prefix + "highestOffsetInRemoteStorage");
        field.setAccessible(true);
        return field;
    }
}

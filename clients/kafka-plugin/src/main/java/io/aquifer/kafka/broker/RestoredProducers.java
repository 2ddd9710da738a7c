package io.aquifer.kafka.broker;

import io.aquifer.kafka.telemetry.LogThrottle;
import java.lang.reflect.Method;
import java.util.Optional;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.slf4j.LoggerFactory;

/**
 * Keeps Kafka from discarding the producer snapshot with which a replica starts after the tiered segments.
 *
 * <p>Kafka empties the log, which writes an empty snapshot, and stores the downloaded one under the same name. It then deletes the
 * snapshots that it knew, and so the downloaded one. The replica would know no open transaction, so it would not index its abort, and
 * as a leader it would show the aborted records and accept duplicates. Deleting the empty snapshot first leaves nothing to delete.
 */
public final class RestoredProducers {
    static final String STATE_MANAGER = "producerStateManager";
    private static final LogThrottle WARNINGS = new LogThrottle();

    private RestoredProducers() {
    }

    /** Deletes the empty snapshot, if Kafka is fetching that of this segment for a log that it has just emptied. */
    public static void makeRoomFor(RemoteLogSegmentMetadata segment) {
        if (!KafkaCaller.isRestoringProducers()) {
            return;
        }
        long nextOffset = segment.endOffset() + 1;
        try {
            Optional<Object> found = KafkaMetrics.liveLog(segment.topicIdPartition().topicPartition(), KafkaCaller.isMovingToAnotherDisk());
            if (found.isPresent() && LiveLogs.value(found.get(), "LogEndOffset").orElse(-1) == nextOffset) {
                Object producers = found.get().getClass().getMethod(STATE_MANAGER).invoke(found.get());
                deleting(producers.getClass()).invoke(producers, nextOffset + 1);
            }
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            if (WARNINGS.tryAcquire()) {
                LoggerFactory.getLogger(RestoredProducers.class).warn("The new replica of {} may forget its producers, and show aborted"
                        + " records when it leads; use a supported Kafka release", segment.topicIdPartition(), error);
            }
        }
    }

    /** The method with which a manager of producers' state deletes snapshots. */
    static Method deleting(Class<?> stateManager) throws NoSuchMethodException {
        return stateManager.getMethod("deleteSnapshotsBefore", long.class);
    }
}

package io.aquifer.kafka.broker;

import java.util.List;
import java.util.Optional;

/**
 * On whose behalf Kafka calls, which its interfaces do not say. A caller that is not recognized is served like a background task: it
 * may wait, and nothing is deleted that it did not name.
 */
public final class KafkaCaller {
    private static final int FRAMES = 32;
    private static final String MANAGER = ".RemoteLogManager";

    /** Why Kafka deletes all remote data of a partition. */
    public enum Deletion {
        TOPIC_DELETED, TIERING_DISABLED
    }

    private KafkaCaller() {
    }

    /** Whether this thread replicates partitions, and holds the lock of all of them. */
    public static boolean isFetcher() {
        return Thread.currentThread().getName().contains("ReplicaFetcherThread") || isMovingToAnotherDisk();
    }

    /** Whether this thread fills the future logs of replicas that move to another log directory. */
    static boolean isMovingToAnotherDisk() {
        return Thread.currentThread().getName().contains("ReplicaAlterLogDirsThread");
    }

    /** Whether the call is a step of {@code TierStateMachine.buildProducerSnapshotFile}. */
    static boolean isRestoringProducers() {
        return StackWalker.getInstance().walk(all -> all.limit(FRAMES).anyMatch(frame ->
                frame.getClassName().endsWith("TierStateMachine") && frame.getMethodName().equals("buildProducerSnapshotFile")));
    }

    /** Whether clients or other partitions wait while this thread does. */
    public static boolean isForeground() {
        return isFetcher() || Thread.currentThread().getName().contains("kafka-request-handler");
    }

    /** Whether the call is a step of the task that applies retention to remote segments. */
    public static boolean isExpiration() {
        return StackWalker.getInstance().walk(all -> all.limit(FRAMES).anyMatch(frame -> frame.getClassName().endsWith("RLMExpirationTask")));
    }

    /** Whether Kafka is looking for the segment that has a timestamp. */
    public static boolean isTimestampLookup() {
        return StackWalker.getInstance().walk(all -> all.limit(FRAMES)
                .anyMatch(frame -> frame.getClassName().endsWith(MANAGER) && frame.getMethodName().equals("findOffsetByTimestamp")));
    }

    /** Present if the call is a step of {@code RemoteLogManager.deleteRemoteLogPartition}. */
    public static Optional<Deletion> deletion() {
        List<StackWalker.StackFrame> frames = StackWalker.getInstance().walk(all -> all.limit(FRAMES)
                .dropWhile(each -> !(each.getClassName().endsWith(MANAGER) && each.getMethodName().equals("deleteRemoteLogPartition")))
                .toList());
        // The other caller of the manager is the handler of topic configs.
        return frames.stream().filter(each -> !each.getClassName().endsWith(MANAGER)).findFirst().map(caller ->
                caller.getClassName().endsWith(".ReplicaManager") ? Deletion.TOPIC_DELETED : Deletion.TIERING_DISABLED);
    }
}

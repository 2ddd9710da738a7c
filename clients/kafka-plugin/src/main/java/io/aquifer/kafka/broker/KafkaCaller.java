package io.aquifer.kafka.broker;

import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import org.apache.kafka.server.log.remote.storage.RemoteLogMetadataManager;

/**
 * On whose behalf Kafka calls, which its interfaces do not say. A caller that is not recognized is served like a background task: it
 * may wait, and nothing is deleted that it did not name.
 *
 * <p>In Kafka 3.9 to 4.4, only the remote reader pool and the pools of tasks may wait for a service. These threads must not:
 *
 * <ul>
 *   <li>The metadata publisher holds {@code replicaStateChangeLock} while it changes leaders, stops partitions and deletes their remote
 *       data. It tries a deletion once, and is known by the call stack.
 *   <li>A replica fetcher or log directory mover holds its {@code partitionMapLock}, which a leader change needs, in {@code
 *       TierStateMachine.start}. It truncates a new replica before it reads the leader epochs and the producer snapshot, so the metadata
 *       manager fetches both first, and fails the lookup until they are at hand.
 *   <li>In 3.9, a request handler holds the partition's {@code leaderIsrUpdateLock} in {@code findOffsetByTimestamp}.
 * </ul>
 *
 * <p>Kafka loads the two managers with separate class loaders, so they find each other through JMX. With another storage manager beside
 * Aquifer's metadata manager there is nobody to delete later, and Kafka deletes on its own thread.
 */
public final class KafkaCaller {
    /** {@link Shields} tests that Kafka has these names. */
    static final String EXPIRATION_TASK = "RLMExpirationTask";
    static final String DELETING_METHOD = "deleteRemoteLogPartition";
    static final String REPLICA_MANAGER = ".ReplicaManager";
    static final String RESTORING_CLASS = "TierStateMachine";
    static final String RESTORING_METHOD = "buildProducerSnapshotFile";
    static final String MOVING_THREAD = "ReplicaAlterLogDirsThread";
    static final String SCANNING_METHOD = "collectAbortedTransactions";
    static final String STEPPING_METHOD = "findNextSegmentMetadata";
    /** Whether Kafka can ask for the next segment with a transaction index (KIP-1058), as it does since 4.0. */
    static final boolean SKIPS_BY_ITSELF = Arrays.stream(RemoteLogMetadataManager.class.getMethods())
            .anyMatch(method -> method.getName().equals("nextSegmentWithTxnIndex"));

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
        return Thread.currentThread().getName().contains(MOVING_THREAD);
    }

    /** Whether the call is a step of {@code TierStateMachine.buildProducerSnapshotFile}. */
    static boolean isRestoringProducers() {
        return StackWalker.getInstance().walk(all -> all.limit(FRAMES).anyMatch(frame ->
                frame.getClassName().endsWith(RESTORING_CLASS) && frame.getMethodName().equals(RESTORING_METHOD)));
    }

    /** Whether clients or other partitions wait while this thread does. */
    public static boolean isForeground() {
        return isFetcher() || Thread.currentThread().getName().contains("kafka-request-handler");
    }

    /** Whether this thread runs the periodic tasks of tiering, for which no client waits. */
    public static boolean isTask() {
        return Thread.currentThread().getName().startsWith("kafka-rlm-");
    }

    /** Whether the call is a step of the task that applies retention to remote segments. */
    public static boolean isExpiration() {
        return StackWalker.getInstance().walk(all -> all.limit(FRAMES).anyMatch(frame -> frame.getClassName().endsWith(EXPIRATION_TASK)));
    }

    /** Whether Kafka is looking for the segment that has a timestamp. */
    public static boolean isTimestampLookup() {
        return StackWalker.getInstance().walk(all -> all.limit(FRAMES)
                .anyMatch(frame -> frame.getClassName().endsWith(MANAGER) && frame.getMethodName().equals("findOffsetByTimestamp")));
    }

    /** Whether Kafka 3.9 wants the next segment only to search its transaction index. */
    public static boolean isScanningEverySegment() {
        if (SKIPS_BY_ITSELF) {
            return false;
        }
        List<String> methods = StackWalker.getInstance().walk(all -> all.limit(FRAMES)
                .filter(frame -> frame.getClassName().endsWith(MANAGER)).map(StackWalker.StackFrame::getMethodName).toList());
        return Collections.indexOfSubList(methods, List.of(STEPPING_METHOD, SCANNING_METHOD)) >= 0;
    }

    /** Present if the call is a step of {@code RemoteLogManager.deleteRemoteLogPartition}. */
    public static Optional<Deletion> deletion() {
        List<StackWalker.StackFrame> frames = StackWalker.getInstance().walk(all -> all.limit(FRAMES)
                .dropWhile(each -> !(each.getClassName().endsWith(MANAGER) && each.getMethodName().equals(DELETING_METHOD)))
                .toList());
        // The other caller of the manager is the handler of topic configs.
        return frames.stream().filter(each -> !each.getClassName().endsWith(MANAGER)).findFirst().map(caller ->
                caller.getClassName().endsWith(REPLICA_MANAGER) ? Deletion.TOPIC_DELETED : Deletion.TIERING_DISABLED);
    }
}

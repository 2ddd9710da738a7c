package io.aquifer.kafka.metadata;

import io.aquifer.kafka.convert.Segments;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;

/** Which segments of a partition are known to have no transaction index. Not thread-safe; guarded by its view. */
final class TransactionIndexes {
    private static final long MIN_BACKOFF_NANOS = TimeUnit.SECONDS.toNanos(10);
    /** A segment may be lost for good. */
    private static final long MAX_BACKOFF_NANOS = TimeUnit.HOURS.toNanos(1);

    /** The segments that are known to be empty, unless Kafka's own value says so. */
    private final Set<Uuid> empty = new HashSet<>();
    private final Map<Uuid, RemoteLogSegmentMetadata> unchecked = new LinkedHashMap<>();
    private final Map<Uuid, RemoteLogSegmentMetadata> postponed = new LinkedHashMap<>();
    private long backoffNanos = MIN_BACKOFF_NANOS;
    private long retryNanos;
    /** The last result of {@link #endOfRun} and the offset from which it holds, or null after a change. */
    private RemoteLogSegmentMetadata runEnd;
    private long runStart;

    /** Applies a segment change, with the service's flag. */
    void apply(RemoteLogSegmentMetadata segment, boolean isEmpty) {
        Uuid id = segment.remoteLogSegmentId().id();
        runEnd = null;
        take(id);
        if (segment.state() != RemoteLogSegmentState.COPY_SEGMENT_FINISHED) {
            empty.remove(id);
        } else if (!isEmpty(segment)) {
            if (isEmpty) {
                empty.add(id);
            } else {
                unchecked.put(id, segment);
            }
        }
    }

    /** Whether the segment is known to have no transaction index. */
    boolean isEmpty(RemoteLogSegmentMetadata segment) {
        return Segments.isTxnIndexEmpty(segment) || empty.contains(segment.remoteLogSegmentId().id());
    }

    /** Some of the finished segments about which the storage manager has yet to be asked. */
    List<RemoteLogSegmentMetadata> unchecked(int limit) {
        if (unchecked.isEmpty() && !postponed.isEmpty() && System.nanoTime() - retryNanos > 0) {
            unchecked.putAll(postponed);
            postponed.clear();
            backoffNanos = Math.min(2 * backoffNanos, MAX_BACKOFF_NANOS);
        }
        return unchecked.isEmpty() ? List.of() : unchecked.values().stream().limit(limit).toList();
    }

    /** Number of segments that have yet to be checked. */
    int uncheckedCount() {
        return unchecked.size() + postponed.size();
    }

    /** Notes the storage manager's answer. */
    void checked(RemoteLogSegmentMetadata segment, boolean isEmpty) {
        if (take(segment.remoteLogSegmentId().id()) && isEmpty) {
            empty.add(segment.remoteLogSegmentId().id());
            runEnd = null;
        }
        if (uncheckedCount() == 0) {
            backoffNanos = MIN_BACKOFF_NANOS;
        }
    }

    /** Postpones a check that has failed, so that it does not hold up the others. */
    void checkLater(RemoteLogSegmentMetadata segment) {
        if (take(segment.remoteLogSegmentId().id())) {
            if (postponed.isEmpty()) {
                retryNanos = System.nanoTime() + backoffNanos;
            }
            postponed.put(segment.remoteLogSegmentId().id(), segment);
        }
    }

    /**
     * The segment to which a search for aborted transactions may skip, when it has reached {@code found} at an offset.
     *
     * <p>The result has no transaction index, finished segments cover all offsets up to its end, and none of those that overlap these
     * offsets may have such an index. That holds in every leader epoch, so it does not matter which ones the leader's lineage has. Kafka
     * looks up the segment after it with its own lineage.
     *
     * @param listing all segments by start offset.
     */
    RemoteLogSegmentMetadata endOfRun(RemoteLogSegmentMetadata found, long offset, Supplier<List<RemoteLogSegmentMetadata>> listing) {
        if (!isEmpty(found)) {
            return found;
        }
        if (runEnd != null && runStart <= offset && found.endOffset() <= runEnd.endOffset()) {
            return runEnd;
        }
        List<RemoteLogSegmentMetadata> later = new ArrayList<>(listing.get());
        later.removeIf(each -> each.state() != RemoteLogSegmentState.COPY_SEGMENT_FINISHED || each.endOffset() < offset);
        long bound = later.stream().filter(each -> !isEmpty(each)).mapToLong(RemoteLogSegmentMetadata::startOffset).min().orElse(Long.MAX_VALUE);
        RemoteLogSegmentMetadata last = found;
        for (RemoteLogSegmentMetadata each : later) {
            if (each.startOffset() <= last.endOffset() + 1 && last.endOffset() < each.endOffset() && each.endOffset() < bound) {
                last = each;
            }
        }
        if (last != found) {
            runStart = offset;
            runEnd = last;
        }
        return last;
    }

    /** Removes a segment from those that wait for a check, and returns whether it was among them. */
    private boolean take(Uuid id) {
        return unchecked.remove(id) != null || postponed.remove(id) != null;
    }
}

package io.aquifer.kafka.metadata;

import io.aquifer.kafka.broker.LocalReplica;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemotePartitionDeleteState;

/**
 * This broker's in-memory view of one partition's remote segments. Only the watch changes it, in version order. During
 * a reload, queries use the previous state. Thread-safe.
 */
final class PartitionView {
    private final VisibilityWaits waits = new VisibilityWaits();
    private final long createdNanos = System.nanoTime();
    private PartitionContents arriving = new PartitionContents();
    private PartitionContents shown = arriving;
    private long revision;
    private boolean ready;
    private boolean current;
    private SegmentWatch.Failure failure;

    /** Applies a segment change. */
    synchronized void apply(RemoteLogSegmentMetadata segment, boolean isTxnIndexEmpty) {
        arriving.apply(segment, isTxnIndexEmpty);
        revision++;
        waits.changed(this::shows);
    }

    /** Applies a step of the partition's deletion. */
    synchronized void apply(RemotePartitionDeleteState state) {
        arriving.apply(state);
        waits.changed(this::shows);
    }

    /** Applies the service's highest offset of an epoch, which includes deleted segments. */
    synchronized void applyHighest(int epoch, long offset) {
        arriving.applyHighest(epoch, offset);
    }

    /** Changes whenever the segments do, also across reloads. */
    synchronized long revision() {
        return revision;
    }

    /** Starts a reload. */
    synchronized void beginAgain() {
        arriving = new PartitionContents();
        current = false;
    }

    /** Whether everything that existed when the partition was assigned is here. Never becomes false again. */
    synchronized boolean isReady() {
        return ready;
    }

    /** Time since the partition was assigned. */
    long ageNanos() {
        return System.nanoTime() - createdNanos;
    }

    /** Whether it has caught up on the watch's current stream. */
    synchronized boolean isCurrent() {
        return current;
    }

    /** Why the watch fails for this partition alone, if it does. */
    synchronized Optional<SegmentWatch.Failure> failure() {
        return Optional.ofNullable(failure);
    }

    /** Notes that no change is outstanding, which completes a load. */
    synchronized void markCaughtUp() {
        current = true;
        failure = null;
        if (!ready || shown != arriving) {
            shown = arriving;
            ready = true;
            revision++;
            notifyAll();
            waits.changed(this::shows);
        }
    }

    /** Notes that its stream has ended. */
    synchronized void markBehind() {
        current = false;
    }

    /** Notes that the watch has failed for this partition. */
    synchronized void markFailed(String text) {
        current = false;
        failure = new SegmentWatch.Failure(text, failure == null ? System.nanoTime() : failure.sinceNanos());
    }

    /** Waits until it is ready; false on timeout. */
    synchronized boolean awaitReady(long timeoutNanos) throws InterruptedException {
        long ends = System.nanoTime() + timeoutNanos;
        while (!ready) {
            long remaining = ends - System.nanoTime();
            if (remaining <= 0) {
                return false;
            }
            TimeUnit.NANOSECONDS.timedWait(this, remaining);
        }
        return true;
    }

    /** Whether the deletion of the partition's remote data has finished. */
    synchronized boolean isDeleted() {
        return shown.isDeleted();
    }

    /** The finished segment that holds the offset in the epoch. */
    synchronized Optional<RemoteLogSegmentMetadata> find(int epoch, long offset) {
        return shown.find(epoch, offset);
    }

    /** Every segment that is not deleted, by start offset. */
    synchronized List<RemoteLogSegmentMetadata> list() {
        return shown.list();
    }

    /** The segments of an epoch, by start offset. */
    synchronized List<RemoteLogSegmentMetadata> list(int epoch) {
        return shown.list(epoch);
    }

    /** Highest offset ever finished in the epoch, deleted segments included; -1 for none. */
    synchronized long highest(int epoch) {
        return shown.highest(epoch);
    }

    /** Number of segments that are not deleted. */
    synchronized int size() {
        return shown.size();
    }

    /** See {@link PartitionContents#hasLeft}. */
    synchronized boolean hasLeft(LocalReplica replica) {
        return shown.hasLeft(replica);
    }

    /** Whether the segment is known to have no transaction index. */
    synchronized boolean lacksTxnIndex(RemoteLogSegmentMetadata segment) {
        return shown.txnIndexes().isEmpty(segment);
    }

    /** See {@link TransactionIndexes#endOfRun}. */
    synchronized RemoteLogSegmentMetadata skipWithoutTxnIndex(RemoteLogSegmentMetadata found, long offset) {
        return shown.txnIndexes().endOfRun(found, offset, shown::list);
    }

    /** Some segments whose transaction index has yet to be checked. */
    synchronized List<RemoteLogSegmentMetadata> unchecked(int limit) {
        return shown.txnIndexes().unchecked(limit);
    }

    /** The number of all those. */
    synchronized int uncheckedCount() {
        return shown.txnIndexes().uncheckedCount();
    }

    /** Notes the result of such a check. */
    synchronized void checked(RemoteLogSegmentMetadata segment, boolean isEmpty) {
        shown.txnIndexes().checked(segment, isEmpty);
    }

    /** Notes that such a check has failed. */
    synchronized void checkLater(RemoteLogSegmentMetadata segment) {
        shown.txnIndexes().checkLater(segment);
    }

    /** Fails the writes that are waiting to become visible. */
    synchronized void stop(String message) {
        waits.fail(message);
    }

    /** Checks at once, and from now on with every change. */
    synchronized void await(VisibilityWaits.Wanted wanted) {
        waits.add(wanted);
        waits.changed(this::shows);
    }

    private boolean shows(VisibilityWaits.Wanted wanted) {
        if (wanted.deleteState() != null) {
            return shown.hasReached(wanted.deleteState());
        }
        boolean isOver = ready && wanted.segmentState() == RemoteLogSegmentState.DELETE_SEGMENT_FINISHED;
        return shown.isDeleted()
                || shown.hasReached(wanted.segmentId(), wanted.segmentState())
                || (isOver && shown.lacks(wanted.segmentId()));
    }
}

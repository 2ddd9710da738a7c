package io.aquifer.kafka.metadata;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemotePartitionDeleteState;

/**
 * This broker's in-memory view of one partition's remote segments. Only the watch changes it, in version order. While a
 * restarted watch reloads, queries use the previous state. Thread-safe.
 */
final class PartitionView {
    private final VisibilityWaits waits = new VisibilityWaits();
    private PartitionContents arriving = new PartitionContents();
    private PartitionContents shown = arriving;
    private int load;
    private long revision;
    private boolean ready;

    /** Applies a segment change. */
    synchronized void apply(RemoteLogSegmentMetadata segment, long changeVersion) {
        arriving.apply(segment, changeVersion);
        revision++;
        waits.changed(this::shows);
    }

    /** Applies a step of the partition's deletion. */
    synchronized void apply(RemotePartitionDeleteState state, long changeVersion) {
        arriving.apply(state, changeVersion);
        waits.changed(this::shows);
    }

    /** Advances the version for a change that Kafka does not need. */
    synchronized void passed(long changeVersion) {
        arriving.passed(changeVersion);
    }

    /** Last version received; 0 for none. */
    synchronized long version() {
        return arriving.version();
    }

    /** Changes whenever the segments do; unlike the version, also across reloads. */
    synchronized long revision() {
        return revision;
    }

    /** Starts a reload from version 0. */
    synchronized void beginAgain() {
        arriving = new PartitionContents();
        load++;
    }

    /** Generation of the current load. */
    synchronized int load() {
        return load;
    }

    /** Whether everything that existed when the partition was assigned is here. Never becomes false again. */
    synchronized boolean isReady() {
        return ready;
    }

    /** Completes a load, unless a newer one has superseded it. */
    synchronized void markReady(int finishedLoad) {
        if (finishedLoad != load) {
            return;
        }
        shown = arriving;
        ready = true;
        revision++;
        notifyAll();
        waits.changed(this::shows);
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

    /** Highest offset ever finished in the epoch, -1 for none; empty while the service has not been asked. */
    synchronized Optional<Long> highest(int epoch) {
        return shown.highest(epoch);
    }

    /** Caches the service's highest offset (-1 for none), which includes deleted segments; returns the current highest. */
    synchronized long rememberHighest(int epoch, long offset) {
        shown.rememberHighest(epoch, offset);
        return shown.highest(epoch).orElse(offset);
    }

    /** Number of segments that are not deleted. */
    synchronized int size() {
        return shown.size();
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

    /** Whether every listed segment has arrived in the listed state or a later one. */
    synchronized boolean reaches(Map<Uuid, RemoteLogSegmentState> listed) {
        return arriving.isDeleted()
                || listed.entrySet().stream().allMatch(each -> arriving.hasReached(each.getKey(), each.getValue()));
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

package io.aquifer.kafka.rpc;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.TimeUnit;

/**
 * What probes and calls have shown of one replica. Only a probe ends its avoidance, and each relapse doubles the wait for that, so that
 * calls do not flap. Times are those of {@link System#nanoTime}. Thread-safe.
 */
final class Health {
    /** How fit a replica is for a call, the best first. */
    enum Rank {
        OWN_ZONE, WORKING, RECENTLY_FAILED, UNPROBED, NOT_SERVING, UNREACHABLE;

        /** Whether the last probe succeeded. */
        boolean isServing() {
            return compareTo(RECENTLY_FAILED) <= 0;
        }
    }

    private static final int MAX_DOUBLINGS = 5;
    /** A failure after so much time of working is not a relapse. */
    private static final long STEADY_NANOS = TimeUnit.MINUTES.toNanos(1);

    private final long downNanos;
    private Rank rank = Rank.UNPROBED;
    private String zone = "";
    private String cause = "";
    private int failures;
    private long sinceNanos;
    private long failedNanos;
    private long servedNanos;
    private Long stalledNanos;

    /** {@code down} is how long a first failure is held against the replica. */
    Health(Duration down) {
        downNanos = down.toNanos();
    }

    synchronized Rank rank(String ownZone) {
        return rank == Rank.WORKING && !zone.isEmpty() && zone.equals(ownZone) ? Rank.OWN_ZONE : rank;
    }

    /** Records the success of a probe that was sent at this time, and returns whether that ends an avoidance. */
    synchronized boolean served(String itsZone, long sentNanos) {
        zone = itsZone;
        servedNanos = sentNanos;
        boolean isHeld = failures > 0 && sentNanos - failedNanos < downNanos << Math.min(failures - 1, MAX_DOUBLINGS);
        return become(isHeld ? Rank.RECENTLY_FAILED : Rank.WORKING, sentNanos) && !isHeld && failures > 0;
    }

    /** Records a failed probe, and returns whether the rank has changed. */
    synchronized boolean failed(Rank found, String why, long nowNanos) {
        if (rank == Rank.WORKING || failures == 0) {
            failures = nowNanos - sinceNanos < STEADY_NANOS ? failures + 1 : 1;
        }
        failedNanos = nowNanos;
        if (rank != found) {
            cause = why;
        }
        return become(found, nowNanos);
    }

    /** Records a call that failed or timed out, and returns whether the replica was thought to work. */
    synchronized boolean callFailed(long nowNanos) {
        return rank.isServing() && failed(Rank.RECENTLY_FAILED, "", nowNanos);
    }

    /** Whether its last probe succeeded, and was sent after this time. */
    synchronized boolean hasServedSince(long nanos) {
        return rank.isServing() && servedNanos - nanos > 0;
    }

    /** Records that its only trouble is an overdue write. */
    synchronized void stalled(long nowNanos) {
        stalledNanos = nowNanos;
    }

    /** Whether it has {@link #stalled} in the last minute. */
    synchronized boolean hasStalled(long nowNanos) {
        return stalledNanos != null && nowNanos - stalledNanos < STEADY_NANOS;
    }

    /** Why the first probe failed, if none has been answered since this time. */
    synchronized Optional<String> unreachableSince(long nanos) {
        return rank == Rank.UNREACHABLE && nanos - sinceNanos >= 0 ? Optional.of(cause) : Optional.empty();
    }

    private boolean become(Rank next, long nowNanos) {
        if (rank == next) {
            return false;
        }
        rank = next;
        sinceNanos = nowNanos;
        return true;
    }
}

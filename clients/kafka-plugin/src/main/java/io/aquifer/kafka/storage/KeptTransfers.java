package io.aquifer.kafka.storage;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;

/**
 * Partly read transfers, kept for a read that continues at their position: the broker reads a segment in many short
 * reads, each opening a new stream. Flow control pauses them, and memory and time are bounded. Thread-safe.
 */
final class KeptTransfers implements AutoCloseable {
    /**
     * The byte range of a transfer.
     *
     * @param partition its partition.
     * @param segment its segment.
     * @param endInclusive its last position; null for the end of the segment.
     */
    record Range(TopicIdPartition partition, Uuid segment, Long endInclusive) {
    }

    private static final class Kept {
        private final Range range;
        private final Transfer transfer;
        private final long bytes;
        private Future<?> expiry;

        Kept(Range range, Transfer transfer, long bytes) {
            this.range = range;
            this.transfer = transfer;
            this.bytes = bytes;
        }
    }

    private final long longestMs;
    private final long mostBytes;
    private final long underWayBytes;
    private final long leastNanos;
    private final Runnable onDropped;
    private final Set<Kept> all = new LinkedHashSet<>();
    private final Map<TopicIdPartition, Long> readNanos = new LinkedHashMap<>();
    private final Set<TopicIdPartition> finished = new HashSet<>();
    private final ScheduledThreadPoolExecutor scheduler;
    private long bytes;
    private long continued;

    /**
     * @param longest how long a transfer is kept.
     * @param mostBytes total memory limit.
     * @param underWayBytes most bytes in flight per transfer, besides those that it holds.
     * @param least minimum time to its deadline for a transfer to be reused.
     * @param onDropped runs for each transfer that makes room for another.
     */
    KeptTransfers(Duration longest, long mostBytes, long underWayBytes, Duration least, Runnable onDropped) {
        this.onDropped = onDropped;
        this.longestMs = longest.toMillis();
        this.mostBytes = mostBytes;
        this.underWayBytes = underWayBytes;
        this.leastNanos = least.toNanos();
        scheduler = new ScheduledThreadPoolExecutor(1, task -> {
            Thread thread = new Thread(task, "aquifer-storage-kept");
            thread.setDaemon(true);
            return thread;
        });
        scheduler.setRemoveOnCancelPolicy(true);
    }

    /** How many bytes behind its position a transfer should hold. */
    int keptBytes() {
        return mostBytes == 0 ? 0 : Transfer.KEPT_BYTES;
    }

    /** Whether the memory suffices for a paused stream of every partition that is being read. */
    synchronized boolean hasRoomForStreams() {
        return readNanos.size() * (2L * Transfer.KEPT_BYTES + underWayBytes) <= mostBytes;
    }

    /** Notes that a sequential reader has reached the end of a segment. */
    synchronized void noteFinished(TopicIdPartition partition) {
        noteRead(partition);
        finished.add(partition);
    }

    /** Whether a read from a position takes such a reader into the next segment; true only once. */
    synchronized boolean followsFinished(TopicIdPartition partition, long position) {
        return position == 0 && finished.remove(partition);
    }

    /** Takes a transfer that can continue at a position, or null. */
    Transfer take(Range range, long position) {
        List<Transfer> tooOld = new ArrayList<>();
        try {
            return taken(range, position, tooOld);
        } finally {
            tooOld.forEach(Transfer::close);
        }
    }

    /**
     * Keeps a transfer for reuse, or closes it. The newest ones make room: partitions are read in turn, so the oldest
     * is needed next, and evicting it would make every read miss.
     */
    void keep(Range range, Transfer transfer) {
        if (isMemoryShort()) {
            transfer.trim();
        }
        long neededBytes = transfer.heldBytes() + Math.min(underWayBytes, transfer.outstandingBytes());
        if (neededBytes > mostBytes) {
            transfer.close();
            return;
        }
        List<Transfer> superfluous = new ArrayList<>();
        synchronized (this) {
            Kept kept = new Kept(range, transfer, neededBytes);
            try {
                kept.expiry = scheduler.schedule(() -> expired(kept), longestMs, TimeUnit.MILLISECONDS);
            } catch (RejectedExecutionException closed) {
                superfluous.add(transfer);
            }
            if (superfluous.isEmpty()) {
                bytes += kept.bytes;
                List<Kept> others = new ArrayList<>(all);
                while (bytes > mostBytes) {
                    superfluous.add(removed(others.remove(others.size() - 1)));
                    onDropped.run();
                }
                all.add(kept);
            }
        }
        superfluous.forEach(Transfer::close);
    }

    /** Closes a segment's transfers. */
    void drop(Uuid segment) {
        List<Transfer> dropped = new ArrayList<>();
        synchronized (this) {
            for (Kept each : List.copyOf(all)) {
                if (each.range.segment().equals(segment)) {
                    dropped.add(removed(each));
                }
            }
        }
        dropped.forEach(Transfer::close);
    }

    /** Number of kept transfers. */
    synchronized long count() {
        return all.size();
    }

    /** Number of transfers reused so far. */
    synchronized long continued() {
        return continued;
    }

    /** Closes all transfers, and keeps no more. */
    @Override
    public void close() {
        List<Transfer> dropped = new ArrayList<>();
        synchronized (this) {
            scheduler.shutdownNow();
            List.copyOf(all).forEach(each -> dropped.add(removed(each)));
        }
        dropped.forEach(Transfer::close);
    }

    /** Trimming copies up to a MiB for each fetch, so it waits until half of the memory is in use. */
    private synchronized boolean isMemoryShort() {
        return bytes + 3L * Transfer.KEPT_BYTES + underWayBytes > mostBytes / 2;
    }

    private synchronized Transfer taken(Range range, long position, List<Transfer> tooOld) {
        noteRead(range.partition());
        for (Iterator<Kept> each = List.copyOf(all).iterator(); each.hasNext();) {
            Kept kept = each.next();
            if (!kept.range.equals(range) || !kept.transfer.reaches(position)) {
                continue;
            }
            Transfer transfer = removed(kept);
            if (transfer.remainingNanos() >= leastNanos) {
                continued++;
                transfer.goTo(position);
                return transfer;
            }
            tooOld.add(transfer);
        }
        return null;
    }

    private void noteRead(TopicIdPartition partition) {
        long now = System.nanoTime();
        Iterator<Long> oldest = readNanos.values().iterator();
        while (oldest.hasNext() && now - oldest.next() > TimeUnit.MILLISECONDS.toNanos(longestMs)) {
            oldest.remove();
        }
        finished.retainAll(readNanos.keySet());
        readNanos.remove(partition);
        readNanos.put(partition, now);
    }

    private void expired(Kept kept) {
        synchronized (this) {
            if (!all.contains(kept)) {
                return;
            }
            removed(kept);
        }
        kept.transfer.close();
    }

    private Transfer removed(Kept kept) {
        all.remove(kept);
        bytes -= kept.bytes;
        kept.expiry.cancel(false);
        return kept.transfer;
    }
}

package io.aquifer.kafka.metadata;

import io.aquifer.kafka.broker.LocalReplica;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.metadata.Gaps.Gap;
import io.aquifer.kafka.telemetry.LogThrottle;
import java.io.IOException;
import java.nio.file.Path;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.errors.ReplicaNotAvailableException;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Answers one partition's queries from its view, and fails with a retriable error where they reach its {@link Gaps}.
 * Kafka takes an empty listing as a reason to move the log start for good, and an empty lookup as a reason to reset
 * consumers. Thread-safe.
 */
final class GapGuard {
    private static final Logger LOG = LoggerFactory.getLogger(GapGuard.class);

    /** A comparison, with the view's revision and the highest deleted offsets by epoch that it used. */
    private record Checked(long revision, Gaps gaps, Map<Integer, Long> deleted) {
    }

    private final TopicIdPartition partition;
    private final PartitionView view;
    private final LogDirs logDirs;
    private final Gaps.Deletions deletions;
    private final LogThrottle errors = new LogThrottle();
    private volatile Checked checked = new Checked(-1, Gaps.NONE, Map.of());

    GapGuard(TopicIdPartition partition, PartitionView view, LogDirs logDirs, Gaps.Deletions deletions) {
        this.partition = partition;
        this.view = view;
        this.logDirs = logDirs;
        this.deletions = deletions;
    }

    /** Whether the last comparison found a gap. */
    boolean hasGaps() {
        return checked.gaps() != Gaps.NONE;
    }

    /** Compares now, and returns the first gap. */
    Optional<Gap> firstGap() throws IOException, RemoteStorageException {
        return compare().first();
    }

    /** The finished segment that holds the offset in the epoch. */
    Optional<RemoteLogSegmentMetadata> find(int epoch, long offset) throws RemoteStorageException {
        Optional<RemoteLogSegmentMetadata> found = view.find(epoch, offset);
        if (found.isPresent()) {
            return found;
        }
        refuse(gaps().at(offset));
        // An import may have closed the gap since the first lookup.
        return view.find(epoch, offset);
    }

    /** Where a search for aborted transactions may go on from a found segment. It skips nothing while any tiered offsets are unknown. */
    RemoteLogSegmentMetadata skipWithoutTxnIndex(RemoteLogSegmentMetadata found, long offset) throws RemoteStorageException {
        return gaps() == Gaps.NONE ? view.skipWithoutTxnIndex(found, offset) : found;
    }

    /** The offset at which the replica's next leader epoch starts. */
    long endOfEpoch(int epoch) {
        try {
            Optional<Path> folder = logDirs.folder(partition.topicPartition());
            return folder.isEmpty() ? Long.MAX_VALUE : LocalReplica.read(folder.get()).endOfEpoch(epoch);
        } catch (IOException error) {
            throw unreadable(error);
        }
    }

    /** Every known segment, because Kafka may delete a topic's segments from this listing. It fails only instead of being empty. */
    Iterator<RemoteLogSegmentMetadata> list() throws RemoteStorageException {
        if (view.size() == 0) {
            try {
                refuse(compare().first());
            } catch (IOException error) {
                LOG.debug("{} has no readable replica, as during its deletion: {}", partition, error.getMessage());
            }
        }
        return view.list().iterator();
    }

    /** The epoch's segments before the first gap, at which the iterator fails. Copying needs only the first, and so continues. */
    Iterator<RemoteLogSegmentMetadata> list(int epoch) throws RemoteStorageException {
        Optional<Gap> gap = gaps().firstUpTo(epoch);
        List<RemoteLogSegmentMetadata> segments = view.list(epoch);
        if (gap.isEmpty()) {
            return segments.iterator();
        }
        Iterator<RemoteLogSegmentMetadata> known = segments.stream().filter(each -> each.startOffset() < gap.get().start()).iterator();
        return new Iterator<>() {
            @Override
            public boolean hasNext() {
                if (!known.hasNext()) {
                    refuse(gap);
                }
                return true;
            }

            @Override
            public RemoteLogSegmentMetadata next() {
                hasNext();
                return known.next();
            }
        };
    }

    /**
     * The offset up to which Kafka need not copy or keep the epoch's records, given the highest ever finished; -1 for none.
     * Disabling tiering deletes the copies of records that stay in the local log, and those must be copied again.
     */
    long highestCopied(int epoch, long everFinished) throws RemoteStorageException {
        if (everFinished < 0 || view.find(epoch, everFinished).isPresent()) {
            return everFinished;
        }
        try {
            boolean isLocal = logDirs.replica(partition.topicPartition())
                    .filter(replica -> Math.max(replica.logStart(), replica.localStart()) <= everFinished).isPresent();
            if (!isLocal || deletions.highestOffset(epoch) < everFinished) {
                return everFinished;
            }
        } catch (IOException error) {
            throw unreadable(error);
        }
        return view.list(epoch).stream().filter(each -> each.state() == RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
                .mapToLong(each -> PartitionContents.endInEpoch(each, epoch)).max().orElse(-1);
    }

    private Gaps gaps() throws RemoteStorageException {
        try {
            return compare();
        } catch (IOException error) {
            throw unreadable(error);
        }
    }

    private ReplicaNotAvailableException unreadable(IOException error) {
        String text = "Cannot compare the remote segments of " + partition + " with its local log (" + error
                + "); check the log directory, unless the replica is being moved or deleted";
        if (errors.tryAcquire()) {
            LOG.warn(text);
        }
        return new ReplicaNotAvailableException(text);
    }

    /** While there are gaps the files are read every time, because DeleteRecords closes a gap without changing the view. */
    private Gaps compare() throws IOException, RemoteStorageException {
        Checked last = checked;
        long revision = view.revision();
        if (last.revision() == revision && last.gaps() == Gaps.NONE) {
            return Gaps.NONE;
        }
        Map<Integer, Long> deleted = last.revision() == revision ? last.deleted() : new ConcurrentHashMap<>();
        // The files before the view: a segment is in the view before its local copy goes.
        Optional<LocalReplica> replica = logDirs.replica(partition.topicPartition());
        Gaps gaps = replica.isEmpty() ? Gaps.NONE : Gaps.of(replica.get(), view.list(), epoch -> {
            if (!deleted.containsKey(epoch)) {
                deleted.put(epoch, deletions.highestOffset(epoch));
            }
            return deleted.get(epoch);
        });
        checked = new Checked(revision, gaps, deleted);
        gaps.first().filter(gap -> errors.tryAcquire()).ifPresent(gap -> LOG.error(describe(gap)));
        if (gaps == Gaps.NONE && last.gaps() != Gaps.NONE) {
            LOG.info("The segment metadata of {} is complete again", partition);
        }
        return gaps;
    }

    private void refuse(Optional<Gap> gap) {
        if (gap.isPresent()) {
            throw new ReplicaNotAvailableException(describe(gap.get()));
        }
    }

    private String describe(Gap gap) {
        return "The metadata service has no segments for the tiered offsets " + gap.start() + " to " + (gap.end() - 1) + " of "
                + partition.topicPartition() + "; run `aquifer metadata import --bootstrap-server HOST:PORT`"
                + " if Kafka's metadata topic has them,"
                + " or else check its database and run `aquifer metadata rebuild --segments-only`";
    }
}

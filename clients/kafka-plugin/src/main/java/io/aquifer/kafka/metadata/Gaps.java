package io.aquifer.kafka.metadata;

import io.aquifer.kafka.broker.LocalReplica;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * The offsets that a replica has tiered, and that the metadata service knows neither as copied nor as deleted. Their
 * segments may be recorded elsewhere, so Kafka must not be told that there are none. Immutable.
 */
final class Gaps {
    static final Gaps NONE = new Gaps(null, List.of());

    /** Offsets from {@code start} to before {@code end}. */
    record Gap(long start, long end) {
    }

    /** The service's record of deletions. */
    @FunctionalInterface
    interface Deletions {
        /** Highest end offset of the epoch's finished segments that were deleted; -1 for none. */
        long highestOffset(int epoch) throws RemoteStorageException;
    }

    private final LocalReplica replica;
    private final List<Gap> all;

    private Gaps(LocalReplica replica, List<Gap> all) {
        this.replica = replica;
        this.all = all;
    }

    /** Compares a replica with the partition's segments, which are sorted by start offset. */
    static Gaps of(LocalReplica replica, List<RemoteLogSegmentMetadata> segments, Deletions deletions) throws RemoteStorageException {
        List<Gap> unknown = new ArrayList<>();
        for (Gap gap : uncovered(replica, ofLineage(replica, segments))) {
            long start = afterDeleted(replica, gap, deletions);
            if (start < gap.end()) {
                unknown.add(new Gap(start, gap.end()));
            }
        }
        return unknown.isEmpty() ? NONE : new Gaps(replica, unknown);
    }

    Optional<Gap> first() {
        return all.stream().findFirst();
    }

    /** The first gap, if it starts in this leader epoch or an earlier one. */
    Optional<Gap> firstUpTo(int epoch) {
        return first().filter(gap -> gap.start() < replica.endOfEpoch(epoch));
    }

    /** The gap that holds an offset which the replica does not have either. */
    Optional<Gap> at(long offset) {
        return all.stream().filter(gap -> gap.start() <= offset && offset < Math.min(gap.end(), replica.localStart())).findFirst();
    }

    /** Leaves out what an unclean election abandoned. A replica may lack the epoch of a segment that compaction emptied. */
    private static List<RemoteLogSegmentMetadata> ofLineage(LocalReplica replica, List<RemoteLogSegmentMetadata> segments) {
        Set<Integer> epochs = Set.copyOf(replica.epochsByStart().values());
        return segments.stream().filter(each -> epochs.isEmpty()
                || !Collections.disjoint(epochs, each.segmentLeaderEpochs().keySet())
                || (each.segmentSizeInBytes() == 0 && each.startOffset() < replica.localStart())).toList();
    }

    private static List<Gap> uncovered(LocalReplica replica, List<RemoteLogSegmentMetadata> segments) {
        List<Gap> found = new ArrayList<>();
        long next = replica.logStart();
        for (RemoteLogSegmentMetadata each : segments) {
            if (each.state() == RemoteLogSegmentState.COPY_SEGMENT_FINISHED) {
                if (next < each.startOffset()) {
                    found.add(new Gap(next, each.startOffset()));
                }
                next = Math.max(next, each.endOffset() + 1);
            }
        }
        // A new leader moves the log start to the first listed segment, in any state and even past local records.
        long end = Math.max(replica.localStart(), segments.isEmpty() ? 0 : segments.get(0).startOffset());
        if (next < end) {
            found.add(new Gap(next, end));
        }
        return found;
    }

    /** A replica that was offline has an old log start. Kafka deletes oldest first, so all below a deleted offset is gone. */
    private static long afterDeleted(LocalReplica replica, Gap gap, Deletions deletions) throws RemoteStorageException {
        long start = gap.start();
        Map.Entry<Long, Integer> epoch = replica.epochsByStart().floorEntry(start);
        while (epoch != null && epoch.getKey() <= start && start < gap.end()) {
            start = Math.max(start, Math.min(deletions.highestOffset(epoch.getValue()) + 1, replica.endOfEpoch(epoch.getValue())));
            epoch = replica.epochsByStart().higherEntry(epoch.getKey());
        }
        return start;
    }
}

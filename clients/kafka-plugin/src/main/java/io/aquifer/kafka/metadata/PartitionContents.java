package io.aquifer.kafka.metadata;

import io.aquifer.kafka.broker.LocalReplica;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemotePartitionDeleteState;

/** A partition's state as received by one load and the changes after it. Not thread-safe; guarded by its view. */
final class PartitionContents {
    private static final int GONE_REMEMBERED = 1_000;

    private final Map<Uuid, RemoteLogSegmentMetadata> segments = new HashMap<>();
    private final Map<Integer, EpochIndex> epochs = new HashMap<>();
    private final Map<Integer, Long> highestFromService = new HashMap<>();
    private final Map<Uuid, Boolean> gone = new LinkedHashMap<>() {
        private static final long serialVersionUID = 1L;

        @Override
        protected boolean removeEldestEntry(Map.Entry<Uuid, Boolean> eldest) {
            return size() > GONE_REMEMBERED;
        }
    };
    private TransactionIndexes txnIndexes = new TransactionIndexes();
    private RemotePartitionDeleteState deleteState;

    /** Applies a segment change; backward transitions are ignored. The value of Kafka 3.9 cannot hold the flag. */
    void apply(RemoteLogSegmentMetadata segment, boolean isTxnIndexEmpty) {
        Uuid id = segment.remoteLogSegmentId().id();
        RemoteLogSegmentMetadata before = segments.get(id);
        if (gone.containsKey(id) || (before != null && before.state().id() > segment.state().id())) {
            return;
        }
        index(segment);
        txnIndexes.apply(segment, isTxnIndexEmpty);
        if (segment.state() == RemoteLogSegmentState.DELETE_SEGMENT_FINISHED) {
            segments.remove(id);
            gone.put(id, Boolean.TRUE);
        } else {
            segments.put(id, segment);
        }
    }

    /** Applies a step of the partition's deletion. */
    void apply(RemotePartitionDeleteState state) {
        deleteState = state;
        if (isDeleted()) {
            segments.clear();
            epochs.clear();
            txnIndexes = new TransactionIndexes();
            highestFromService.clear();
        }
    }

    /** Applies the service's highest offset of an epoch, which includes deleted segments. */
    void applyHighest(int epoch, long offset) {
        highestFromService.put(epoch, offset);
    }

    /** Whether the deletion of the partition's remote data has finished. */
    boolean isDeleted() {
        return deleteState == RemotePartitionDeleteState.DELETE_PARTITION_FINISHED;
    }

    /** Whether the partition's deletion is in this state or a later one. */
    boolean hasReached(RemotePartitionDeleteState state) {
        return deleteState != null && deleteState.id() >= state.id();
    }

    /** Whether the segment was seen in this state or a later one. */
    boolean hasReached(Uuid id, RemoteLogSegmentState state) {
        RemoteLogSegmentMetadata known = segments.get(id);
        return known == null ? gone.containsKey(id) : known.state().id() >= state.id();
    }

    /** Whether the segment is unknown or deleted. */
    boolean lacks(Uuid id) {
        return !segments.containsKey(id);
    }

    /** The finished segment that holds the offset in the epoch. */
    Optional<RemoteLogSegmentMetadata> find(int epoch, long offset) {
        EpochIndex index = epochs.get(epoch);
        Uuid id = index == null ? null : index.find(offset);
        return Optional.ofNullable(id).map(segments::get);
    }

    /** Every segment that is not deleted, by start offset. */
    List<RemoteLogSegmentMetadata> list() {
        return sorted(new ArrayList<>(segments.values()));
    }

    /** The segments of an epoch, by start offset. */
    List<RemoteLogSegmentMetadata> list(int epoch) {
        List<RemoteLogSegmentMetadata> found = new ArrayList<>();
        for (RemoteLogSegmentMetadata each : segments.values()) {
            if (each.segmentLeaderEpochs().containsKey(epoch)) {
                found.add(each);
            }
        }
        return sorted(found);
    }

    /** Highest offset ever finished in the epoch; -1 for none. */
    long highest(int epoch) {
        EpochIndex index = epochs.get(epoch);
        return Math.max(highestFromService.getOrDefault(epoch, -1L), index == null ? -1 : index.highest());
    }

    /** Whether a copy was ever finished beyond the end of its epoch in a replica, or in a later epoch that the replica lacks. */
    boolean hasLeft(LocalReplica replica) {
        Set<Integer> own = new TreeSet<>(replica.epochsByStart().values());
        int oldest = own.stream().findFirst().orElse(Integer.MAX_VALUE);
        return epochs.entrySet().stream().filter(each -> each.getKey() >= oldest)
                .anyMatch(each -> !own.contains(each.getKey()) || each.getValue().highest() >= replica.endOfEpoch(each.getKey()));
    }

    /** What is known of the segments' transaction indexes. */
    TransactionIndexes txnIndexes() {
        return txnIndexes;
    }

    /** Number of segments that are not deleted. */
    int size() {
        return segments.size();
    }

    private void index(RemoteLogSegmentMetadata segment) {
        Uuid id = segment.remoteLogSegmentId().id();
        boolean finished = segment.state() == RemoteLogSegmentState.COPY_SEGMENT_FINISHED;
        segment.segmentLeaderEpochs().forEach((epoch, start) -> {
            EpochIndex index = epochs.computeIfAbsent(epoch, key -> new EpochIndex());
            if (finished) {
                index.add(id, start, endInEpoch(segment, epoch));
            } else {
                index.remove(id);
            }
        });
    }

    /** The segment's last offset in one of its leader epochs. */
    static long endInEpoch(RemoteLogSegmentMetadata segment, int epoch) {
        Map.Entry<Integer, Long> next = segment.segmentLeaderEpochs().higherEntry(epoch);
        return next == null ? segment.endOffset() : next.getValue() - 1;
    }

    private static List<RemoteLogSegmentMetadata> sorted(List<RemoteLogSegmentMetadata> list) {
        list.sort(Comparator.comparingLong(RemoteLogSegmentMetadata::startOffset));
        return list;
    }
}

package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.WatchPartitionResponse;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.PartitionUpdate;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchCursor;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchSegmentsRequest;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchedPartition;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchedTopic;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.telemetry.Failures;
import io.aquifer.kafka.telemetry.LogThrottle;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.ObjIntConsumer;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The partitions of the watch, how much of each has arrived, and what the current stream knows of them. Not thread-safe. */
final class WatchedPartitions {
    private static final Logger LOG = LoggerFactory.getLogger(WatchedPartitions.class);
    private static final int MAX_REQUEST_PARTITIONS = 500;

    private static final class Watched {
        private final TopicIdPartition partition;
        private final PartitionView view;
        private long id;
        private WatchCursor cursor;
        private int failures;

        Watched(TopicIdPartition partition, PartitionView view) {
            this.partition = partition;
            this.view = view;
        }
    }

    private final Map<PartitionView, Watched> all = new LinkedHashMap<>();
    private final Set<Watched> unsent = new LinkedHashSet<>();
    private final Map<Long, Watched> sent = new HashMap<>();
    private final Set<Watched> unanswered = new HashSet<>();
    private final Deque<Long> removed = new ArrayDeque<>();
    private final LogThrottle warnings = new LogThrottle();
    private final int maxUnanswered;
    private final ObjIntConsumer<Runnable> retries;
    private long lastId;
    private String history;

    /**
     * @param retries runs a task after the backoff for a number of failures, and then sends the requests that are due.
     */
    WatchedPartitions(int maxUnanswered, ObjIntConsumer<Runnable> retries) {
        this.maxUnanswered = maxUnanswered;
        this.retries = retries;
    }

    void add(TopicIdPartition partition, PartitionView view) {
        Watched watched = new Watched(partition, view);
        all.put(view, watched);
        unsent.add(watched);
    }

    void remove(PartitionView view) {
        Watched watched = all.remove(view);
        if (watched != null) {
            withdraw(watched);
        }
    }

    /** Forgets the stream, so that the next one is told of every partition with its cursor. */
    void streamEnded() {
        sent.clear();
        unanswered.clear();
        removed.clear();
        for (Watched watched : all.values()) {
            watched.view.markBehind();
            unsent.add(watched);
        }
    }

    /** Notes the history that a response names. If it is a new one, this voids the cursors and returns false. */
    boolean continues(String named) {
        boolean isSame = history == null || history.equals(named);
        history = named;
        if (!isSame) {
            all.values().forEach(WatchedPartitions::beginAgain);
        }
        return isSame;
    }

    /** Whether the stream has answered for every partition that is not waiting for a retry. */
    boolean isSettled() {
        return unsent.isEmpty() && unanswered.isEmpty();
    }

    /** The next change of the stream's set, unless there is none or too many partitions are unanswered. */
    Optional<WatchSegmentsRequest> nextRequest() {
        WatchSegmentsRequest.Builder request = WatchSegmentsRequest.newBuilder();
        while (!removed.isEmpty() && request.getRemovedCount() < MAX_REQUEST_PARTITIONS) {
            request.addRemoved(removed.removeFirst());
        }
        Map<Uuid, WatchedTopic.Builder> topics = new LinkedHashMap<>();
        Iterator<Watched> waiting = unsent.iterator();
        for (int room = Math.min(MAX_REQUEST_PARTITIONS, maxUnanswered - unanswered.size()); room > 0 && waiting.hasNext(); room--) {
            Watched watched = waiting.next();
            waiting.remove();
            // Never reused, so that late updates of a removed partition are recognized.
            watched.id = ++lastId;
            sent.put(watched.id, watched);
            unanswered.add(watched);
            WatchedPartition.Builder added = WatchedPartition.newBuilder().setId(watched.id).setPartition(watched.partition.partition());
            if (watched.cursor == null) {
                // A load that broke off before its first cursor may have left segments that are deleted by now.
                watched.view.beginAgain();
            } else {
                added.setCursor(watched.cursor);
            }
            topics.computeIfAbsent(watched.partition.topicId(),
                    id -> WatchedTopic.newBuilder().setTopicId(id.toString()).setName(watched.partition.topic())).addPartitions(added);
        }
        topics.values().forEach(request::addAdded);
        return topics.isEmpty() && request.getRemovedCount() == 0 ? Optional.empty() : Optional.of(request.build());
    }

    /** Applies an update to its view. A partition that fails is added again later, and does not disturb the others. */
    void received(PartitionUpdate update) {
        Watched watched = sent.get(update.getId());
        if (watched == null) {
            return;
        }
        unanswered.remove(watched);
        try {
            if (update.getError().isEmpty()) {
                apply(watched, update);
            } else {
                failed(watched, update.getError());
            }
        } catch (RuntimeException error) {
            failed(watched, "the plugin cannot read a change: " + Failures.textOf(error));
        }
    }

    private void apply(Watched watched, PartitionUpdate update) {
        PartitionView view = watched.view;
        if (update.getReset()) {
            if (warnings.tryAcquire()) {
                LOG.warn("The metadata service no longer has the changes of {} since its last one; reloading it", watched.partition);
            }
            beginAgain(watched);
        }
        for (WatchPartitionResponse change : update.getChangesList()) {
            if (change.hasSegment()) {
                view.apply(Segments.fromProto(change.getSegment()), change.getSegment().getTxnIndexEmpty());
            } else if (change.hasDeleteState()) {
                view.apply(Segments.fromProto(change.getDeleteState()));
            }
        }
        update.getHighestOffsetsList().forEach(highest -> view.applyHighest(highest.getLeaderEpoch(), highest.getOffset()));
        if (update.hasCursor()) {
            watched.cursor = update.getCursor();
        }
        if (update.getCaughtUp()) {
            watched.failures = 0;
            view.markCaughtUp();
        }
    }

    private void failed(Watched watched, String error) {
        if (warnings.tryAcquire()) {
            LOG.warn("Cannot watch the segment metadata of {}; retrying: {}", watched.partition, error);
        }
        withdraw(watched);
        watched.view.markFailed(error);
        long id = watched.id;
        retries.accept(() -> {
            if (all.containsKey(watched.view) && watched.id == id) {
                unsent.add(watched);
            }
        }, ++watched.failures);
    }

    private void withdraw(Watched watched) {
        unsent.remove(watched);
        unanswered.remove(watched);
        if (sent.remove(watched.id) != null) {
            removed.add(watched.id);
        }
    }

    private static void beginAgain(Watched watched) {
        watched.cursor = null;
        watched.view.beginAgain();
    }
}

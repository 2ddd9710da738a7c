package io.aquifer.kafka.metadata;

import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.DELETE_SEGMENT_STARTED;

import com.google.common.collect.Lists;
import io.aquifer.kafka.background.FanOut;
import io.aquifer.kafka.background.Spool;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.broker.KafkaCaller.Deletion;
import io.aquifer.kafka.broker.KafkaMetrics;
import io.aquifer.kafka.broker.LocalReplica;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.SegmentDeletions;
import io.aquifer.kafka.storage.StorageLink;
import io.aquifer.kafka.telemetry.Failures;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.Status.Code;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Predicate;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Deletes the remote data of partitions in the background, in place of Kafka, which would do it on its metadata thread.
 *
 * <p>Tiering may be enabled again before that is done, and Kafka then relies on the segments that are left. So a deletion goes on only
 * while the broker is caught up with the cluster and has not been assigned the partition again, and it takes the newest segments first.
 * Kafka copies those again, and expires the old ones itself. A broker that is cut off from the cluster does not learn of the assignment, so
 * the service also refuses its marks once a later leader reports the partition.
 *
 * <p>An unanswered mark is repeated only by a broker that has led all along and still has the records locally. After tiering is disabled,
 * only a broker that still has the replica online goes on, since no other would learn that it is enabled again. Thread-safe.
 */
final class PartitionDeletions implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(PartitionDeletions.class);
    private static final String FILE = "aquifer-partition-deletions";
    private static final Duration IDLE = Duration.ofMinutes(1);
    private static final Duration SOON = Duration.ofMillis(200);
    /** A broker that lags behind the controller can learn that tiering was disabled just before it learns that it is enabled again. */
    private static final long DISABLING_WAIT_MS = 200;
    private static final int PARTITIONS_AT_ONCE = 48;

    /** One entry of the spool. Only disabled tiering has a leader epoch. Stored by 0.4.0: such an entry without it. */
    private record Wish(TopicIdPartition partition, Deletion cause, long timestampMs, OptionalInt leaderEpoch) {
        static Wish parse(String entry) {
            String[] words = entry.split(" ");
            return new Wish(
                    new TopicIdPartition(Uuid.fromString(words[0]), Integer.parseInt(words[2]), words[1]),
                    Deletion.valueOf(words[3]), Long.parseLong(words[4]),
                    words.length > 5 ? OptionalInt.of(Integer.parseInt(words[5])) : OptionalInt.empty());
        }

        String entry() {
            return partition.topicId() + " " + partition.topic() + " " + partition.partition() + " " + cause + " " + timestampMs
                    + (leaderEpoch.isPresent() ? " " + leaderEpoch.getAsInt() : "");
        }
    }

    /**
     * The start of the deletion of some segments, which was sent, and which the service has neither confirmed nor refused.
     *
     * @param isLedAgain the partition is tiered again, and its latest assignment has this broker as the leader.
     */
    private record Mark(Wish wish, List<RemoteLogSegmentMetadata> segments, CompletableFuture<Void> settled, AtomicBoolean isLedAgain) {
    }

    private final DeletionCalls calls;
    private final Predicate<TopicIdPartition> isBeingWritten;
    private final Settings settings;
    private final LogDirs logDirs;
    private final Spool spool;
    private final Worker worker = new Worker("aquifer-partition-deletions", this::pass);
    private final Map<TopicIdPartition, Wish> wishes = new LinkedHashMap<>();
    private final Set<Wish> marked = ConcurrentHashMap.newKeySet();
    private final Map<TopicIdPartition, Mark> unsettled = new HashMap<>();
    private final FanOut partitions = new FanOut("aquifer-partition-deletion", PARTITIONS_AT_ONCE);
    private final FanOut objects = SegmentDeletions.threads();
    private volatile boolean hasNewWish;
    private volatile String lastError = "";

    /** Resumes those of the broker's last run. */
    PartitionDeletions(
            Caller caller, TopicClaims claims, Predicate<TopicIdPartition> isBeingWritten, Telemetry telemetry, Settings settings, LogDirs logDirs) {
        calls = new DeletionCalls(caller, claims, telemetry, settings);
        this.isBeingWritten = isBeingWritten;
        this.settings = settings;
        this.logDirs = logDirs;
        spool = new Spool(FILE, logDirs.all());
        spool.entries().stream().map(Wish::parse).forEach(this::keep);
        worker.start();
    }

    /** Records a deletion, without a remote call. */
    synchronized void defer(TopicIdPartition partition, Deletion cause) {
        OptionalInt leaderEpoch = cause == Deletion.TIERING_DISABLED ? leaderEpoch(replica(partition)) : OptionalInt.empty();
        Wish wish = new Wish(partition, cause, System.currentTimeMillis(), leaderEpoch);
        spool.add(wish.entry());
        keep(wish);
        hasNewWish = true;
        worker.wake();
    }

    /** Ends the deletion of a partition that is tiered again. The future completes when no mark is on its way any more. */
    synchronized CompletableFuture<Void> cancel(TopicIdPartition partition, boolean isLeader) {
        Wish wish = wishes.get(partition);
        if (wish != null) {
            LOG.info("{} is tiered again, so Kafka takes over the segments that are not deleted yet", partition);
            drop(wish);
            worker.wake();
        }
        Mark mark = unsettled.get(partition);
        if (mark == null) {
            return CompletableFuture.completedFuture(null);
        }
        mark.isLedAgain.set(isLeader);
        return mark.settled;
    }

    /** Partitions that are not deleted yet. */
    synchronized int count() {
        return wishes.size();
    }

    /** Why the last pass left some; empty if it did not fail. */
    String lastError() {
        return lastError;
    }

    @Override
    public void close() {
        worker.close();
        partitions.close();
        objects.close();
        spool.sync();
    }

    private Duration pass() throws Exception {
        spool.sync();
        hasNewWish = false;
        if (!KafkaMetrics.isRunning()) {
            return count() == 0 ? IDLE : SOON;
        }
        try {
            // Marks first: once the metadata service has them, storage finishes the work even if this broker is lost.
            Exception ofEarlier = forEach(unsettledMarks(), this::repeat);
            Exception ofMarks = forEach(wishes(wish -> !marked.contains(wish)), this::mark);
            Exception ofObjects = forEach(wishes(marked::contains), this::delete);
            for (Exception failure : new Exception[] {ofEarlier, ofMarks, ofObjects}) {
                if (failure != null) {
                    throw failure;
                }
            }
        } catch (Exception error) {
            lastError = Failures.textOf(error);
            throw error;
        } finally {
            spool.sync();
        }
        lastError = "";
        return count() == 0 ? IDLE : SOON;
    }

    /** Returns the first failure. */
    private <T> Exception forEach(List<T> items, FanOut.Step<T> step) throws InterruptedException {
        try {
            partitions.run(items, item -> {
                try {
                    step.run(item);
                } catch (Exception error) {
                    lastError = Failures.textOf(error);
                    throw error;
                }
            });
            return null;
        } catch (InterruptedException error) {
            throw error;
        } catch (Exception error) {
            return error;
        }
    }

    private synchronized List<Wish> wishes(Predicate<Wish> isDue) {
        marked.retainAll(new HashSet<>(wishes.values()));
        return wishes.values().stream().filter(wish -> !unsettled.containsKey(wish.partition)).filter(isDue).toList();
    }

    private synchronized List<Mark> unsettledMarks() {
        return List.copyOf(unsettled.values());
    }

    private void mark(Wish wish) throws RpcException, IOException {
        boolean isDisabled = wish.cause == Deletion.TIERING_DISABLED;
        if (isBeingWritten.test(wish.partition) || isDisabled && Math.abs(System.currentTimeMillis() - wish.timestampMs) < DISABLING_WAIT_MS) {
            return;
        }
        List<RemoteLogSegmentMetadata> segments = Lists.reverse(list(wish)).stream().filter(segment -> !isMarked(segment)).toList();
        abandonIfCopiedSince(wish, segments);
        for (List<RemoteLogSegmentMetadata> batch : Lists.partition(segments, DeletionCalls.MAX_SEGMENTS)) {
            if (!mark(wish, batch)) {
                return;
            }
        }
        marked.add(wish);
    }

    /** Returns false if the deletion may not go on. */
    private boolean mark(Wish wish, List<RemoteLogSegmentMetadata> segments) throws RpcException, IOException {
        Mark mark = new Mark(wish, segments, new CompletableFuture<>(), new AtomicBoolean());
        if (!KafkaMetrics.isRunning()) {
            return false;
        }
        abandonIfNotServed(wish);
        if (!begin(mark)) {
            return false;
        }
        if (!settle(mark)) {
            for (RemoteLogSegmentMetadata segment : segments) {
                if (!mark(wish, List.of(segment))) {
                    return false;
                }
            }
        }
        return true;
    }

    /** Settles a mark that got no response. Much may have happened since, so its deletion is checked like a new one. */
    private void repeat(Mark mark) throws RpcException, IOException {
        if (mark.wish.cause == Deletion.TIERING_DISABLED && isWanted(mark.wish)) {
            abandonIfCopiedSince(mark.wish, list(mark.wish));
            abandonIfNotServed(mark.wish);
        }
        settle(mark);
    }

    private static boolean isMarked(RemoteLogSegmentMetadata segment) {
        return segment.state() == DELETE_SEGMENT_STARTED;
    }

    private void abandonIfCopiedSince(Wish wish, List<RemoteLogSegmentMetadata> segments) {
        if (wish.cause == Deletion.TIERING_DISABLED) {
            segments.stream().filter(segment -> isLaterCopy(wish, segment)).findFirst()
                    .ifPresent(segment -> abandon(wish, "broker " + segment.brokerId() + " has copied a segment since"));
        }
    }

    private boolean isLaterCopy(Wish wish, RemoteLogSegmentMetadata segment) {
        return !isMarked(segment) && segment.eventTimestampMs() > wish.timestampMs && segment.brokerId() != settings.brokerNumber().orElse(-1);
    }

    /** Only a broker with the replica would learn that tiering is enabled again. */
    private void abandonIfNotServed(Wish wish) throws IOException {
        if (wish.cause == Deletion.TIERING_DISABLED && !logDirs.serves(wish.partition)) {
            abandon(wish, "this broker no longer serves it");
        }
    }

    /** Notes the mark as unsettled, if its deletion is still wanted. */
    private synchronized boolean begin(Mark mark) {
        return isWanted(mark.wish) && unsettled.putIfAbsent(mark.wish.partition, mark) == null;
    }

    /**
     * Whether a mark may be sent now. That of a cancelled deletion is repeated so that it cannot take effect later, but only while this broker
     * can copy its records again: it has led the partition all along, its view waits for the mark, and its local log is whole.
     */
    private boolean maySend(Mark mark) {
        Wish wish = mark.wish;
        if (isWanted(wish)) {
            return true;
        }
        Optional<LocalReplica> replica = mark.isLedAgain.get() ? replica(wish.partition) : Optional.empty();
        return wish.leaderEpoch.isPresent() && wish.leaderEpoch.equals(leaderEpoch(replica)) && replica.filter(files ->
                KafkaMetrics.ofLog("LogStartOffset", wish.partition.topicPartition()).orElse(files.logStart()) >= files.localStart()).isPresent();
    }

    /** The files of the partition's replica; empty if they cannot be read. */
    private Optional<LocalReplica> replica(TopicIdPartition partition) {
        try {
            Optional<Path> folder = logDirs.folder(partition.topicPartition());
            return folder.isEmpty() ? Optional.empty() : Optional.of(LocalReplica.read(folder.get()));
        } catch (IOException error) {
            LOG.warn("The replica of {} cannot be read: {}", partition, error.toString());
            return Optional.empty();
        }
    }

    private static OptionalInt leaderEpoch(Optional<LocalReplica> replica) {
        return replica.stream().flatMap(files -> files.epochsByStart().values().stream()).mapToInt(Integer::intValue).max();
    }

    /** Sends an unsettled mark, and returns whether it was recorded. Without a response it may still take effect, so it stays unsettled. */
    private boolean settle(Mark mark) throws RpcException {
        RpcException refusal = null;
        boolean isRecorded = false;
        try {
            isRecorded = calls.start(mark.segments, mark.wish.cause, mark.wish.leaderEpoch, () -> maySend(mark));
        } catch (RpcException error) {
            if (error.code() != Code.FAILED_PRECONDITION && error.code() != Code.INVALID_ARGUMENT && !error.isNotFound()) {
                throw error;
            }
            if (error.reason().equals("STALE_LEADER_EPOCH")) {
                abandon(mark.wish, "a later leader tiers it again");
            } else {
                refusal = error;
            }
        }
        synchronized (this) {
            unsettled.remove(mark.wish.partition);
        }
        mark.settled.complete(null);
        if (refusal != null) {
            throw refusal;
        }
        return isRecorded;
    }

    private void delete(Wish wish) throws Exception {
        if (isOvertaken(wish)) {
            return;
        }
        List<RemoteLogSegmentMetadata> segments = list(wish);
        if (!segments.stream().allMatch(PartitionDeletions::isMarked)) {
            // A write that had timed out.
            marked.remove(wish);
            return;
        }
        if (segments.isEmpty() && drop(wish)) {
            LOG.info("The remote data of {} is deleted", wish.partition);
        }
        Exception failure = null;
        for (List<RemoteLogSegmentMetadata> batch : Lists.partition(segments, DeletionCalls.MAX_SEGMENTS)) {
            StorageLink storage = StorageLink.find(settings).orElseThrow(() -> new RemoteStorageException("the storage manager is not Aquifer's"));
            List<RemoteLogSegmentMetadata> deleted = Collections.synchronizedList(new ArrayList<>());
            try {
                objects.run(batch, segment -> {
                    if (!isOvertaken(wish)) {
                        storage.delete(segment);
                        deleted.add(segment);
                    }
                });
            } catch (RemoteStorageException error) {
                failure = error;
                lastError = Failures.textOf(error);
            }
            finish(wish, deleted);
        }
        if (failure != null) {
            throw failure;
        }
    }

    private void finish(Wish wish, List<RemoteLogSegmentMetadata> segments) throws RpcException {
        if (!segments.isEmpty() && !calls.finish(segments, wish.cause)) {
            for (RemoteLogSegmentMetadata segment : segments) {
                finish(wish, List.of(segment));
            }
        }
    }

    /** Whether the deletion of objects should stop, because it was cancelled or another partition awaits its marks. */
    private boolean isOvertaken(Wish wish) {
        return hasNewWish || !isWanted(wish);
    }

    /** By start offset; none if the topic is another cluster's. */
    private List<RemoteLogSegmentMetadata> list(Wish wish) throws RpcException {
        try {
            return calls.list(wish.partition);
        } catch (RpcException error) {
            if (!error.isOfAnotherCluster()) {
                throw error;
            }
            abandon(wish, error.getMessage());
            return List.of();
        }
    }

    private void abandon(Wish wish, String reason) {
        if (drop(wish)) {
            LOG.warn("The remote data of {} is not deleted: {}", wish.partition, reason);
        }
    }

    private synchronized void keep(Wish wish) {
        Wish before = wishes.put(wish.partition, wish);
        if (before != null && !before.equals(wish)) {
            spool.remove(before.entry());
        }
    }

    private synchronized boolean isWanted(Wish wish) {
        return wish.equals(wishes.get(wish.partition));
    }

    private synchronized boolean drop(Wish wish) {
        spool.remove(wish.entry());
        return wishes.remove(wish.partition, wish);
    }
}

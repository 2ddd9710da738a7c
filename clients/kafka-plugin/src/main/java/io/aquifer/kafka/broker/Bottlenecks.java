package io.aquifer.kafka.broker;

import com.google.common.cache.Cache;
import com.google.common.cache.CacheBuilder;
import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.LongSupplier;
import javax.management.JMException;
import javax.management.JMRuntimeException;
import javax.management.ObjectName;
import org.apache.kafka.common.Uuid;

/** The broker's queues, quotas and caches that have held up remote reads or copies, each named by its setting. Thread-safe. */
public final class Bottlenecks {
    static final String READER_QUEUE = "remote.log.reader.max.pending.tasks";
    static final String FETCH_WAIT = "remote.fetch.max.wait.ms";
    static final String INDEX_CACHE = "remote.log.index.file.cache.total.size.bytes";
    static final String FETCH_QUOTA = "remote.log.manager.fetch.max.bytes.per.second";
    static final String COPY_QUOTA = "remote.log.manager.copy.max.bytes.per.second";
    static final String COPIERS = "remote.log.manager.copier.thread.pool.size";
    static final String KEPT_STREAMS = "rsm.config.aquifer.fetch.keep.bytes";

    /** A consumer that has failed has stopped reading by the time that somebody looks. */
    private static final long SHOWN_NANOS = TimeUnit.MINUTES.toNanos(5);
    private static final long WINDOW_NANOS = TimeUnit.MINUTES.toNanos(1);
    /** Fewer events in a window also happen after a start, or with a single slow request to the store. */
    private static final int EVENTS_PER_WINDOW = 10;
    private static final int INDEXES_REMEMBERED = 20_000;

    private record Tally(long sinceNanos, long events) {
    }

    private final LongSupplier clock;
    private final Map<String, Long> reachedNanos = new ConcurrentHashMap<>();
    private final Map<String, Tally> tallies = new ConcurrentHashMap<>();
    private final Cache<Uuid, Boolean> loadedIndexes =
            CacheBuilder.newBuilder().maximumSize(INDEXES_REMEMBERED).expireAfterWrite(WINDOW_NANOS, TimeUnit.NANOSECONDS).build();
    private volatile Optional<ThreadPoolExecutor> readers = Optional.empty();
    private final AtomicBoolean hasFetched = new AtomicBoolean();
    private long expiredFetches;
    private long copiersIdleNanos;
    private volatile long copiedNanos;

    /** Watches this JVM's broker. */
    public Bottlenecks() {
        this(System::nanoTime);
    }

    Bottlenecks(LongSupplier clock) {
        this.clock = clock;
        copiersIdleNanos = clock.getAsLong();
        copiedNanos = copiersIdleNanos - WINDOW_NANOS;
    }

    /**
     * Looks at the queue of remote reads, from one of its threads. Kafka does not count the reads that it rejects, and the queue is full
     * too briefly for a periodic sample.
     */
    public void reading() {
        if (readers.isEmpty()) {
            readers = KafkaMetrics.readerPool();
        }
        readers.ifPresent(pool -> {
            BlockingQueue<Runnable> queue = pool.getQueue();
            // This thread has just taken a read from it, and others may have.
            if (queue.size() > 0 && queue.remainingCapacity() <= 1 + queue.size() / 20) {
                reached(READER_QUEUE);
            }
        });
    }

    /** Notes that Kafka has read the last of the indexes that it caches for a segment. A second time means that it has evicted them. */
    public void loadedIndexes(Uuid segment) {
        if (loadedIndexes.asMap().put(segment, true) != null) {
            count(INDEX_CACHE, 1);
        }
    }

    /** Notes that a partly read stream was closed for lack of memory. */
    public void droppedStream() {
        count(KEPT_STREAMS, 1);
    }

    /** Notes that a segment was opened for a read. */
    public void fetched() {
        hasFetched.set(true);
    }

    /** Notes a finished copy. Without one, busy copiers show an outage. */
    public void copied() {
        copiedNanos = clock.getAsLong();
    }

    /** Samples Kafka's metrics, and returns the settings whose limits were reached in the last five minutes, in order. */
    public synchronized List<String> measure() {
        long now = clock.getAsLong();
        long expired = KafkaMetrics.expiredRemoteFetches();
        // During an outage every fetch expires, and no setting helps.
        count(FETCH_WAIT, hasFetched.getAndSet(false) ? expired - expiredFetches : 0);
        expiredFetches = expired;
        if (isThrottled("fetch")) {
            reached(FETCH_QUOTA);
        }
        if (isThrottled("copy")) {
            reached(COPY_QUOTA);
            copiersIdleNanos = now;
        } else if (!KafkaMetrics.areCopiersBusy() || now - copiedNanos > WINDOW_NANOS) {
            copiersIdleNanos = now;
        } else if (now - copiersIdleNanos > WINDOW_NANOS / 2) {
            reached(COPIERS);
        }
        reachedNanos.values().removeIf(nanos -> now - nanos > SHOWN_NANOS);
        return reachedNanos.keySet().stream().sorted().toList();
    }

    private void count(String setting, long events) {
        long now = clock.getAsLong();
        Tally tally = tallies.merge(setting, new Tally(now, events), (before, added) ->
                now - before.sinceNanos > WINDOW_NANOS ? added : new Tally(before.sinceNanos, before.events + events));
        if (events > 0 && tally.events >= EVENTS_PER_WINDOW) {
            reached(setting);
        }
    }

    private void reached(String setting) {
        reachedNanos.put(setting, clock.getAsLong());
    }

    /** The quotas' metrics are not in the registry of {@link KafkaMetrics}. They cover about a minute. */
    private static boolean isThrottled(String task) {
        try {
            Object longest = ManagementFactory.getPlatformMBeanServer()
                    .getAttribute(new ObjectName("kafka.server:type=RemoteLogManager"), "remote-" + task + "-throttle-time-max");
            return longest instanceof Number number && number.doubleValue() > 0;
        } catch (JMException | JMRuntimeException error) {
            // Kafka creates the metric when it first throttles.
            return false;
        }
    }
}

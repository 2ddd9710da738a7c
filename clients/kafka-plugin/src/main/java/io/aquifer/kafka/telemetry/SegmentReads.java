package io.aquifer.kafka.telemetry;

import io.opentelemetry.api.trace.Span;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/**
 * Gives the index reads of a segment, and the fetch that follows them, one parent span. Thread-safe.
 *
 * <p>Kafka makes these calls one by one, and does not say that they belong together, nor whether a fetch will follow. A parent
 * therefore ends with its fetch, or once it has been idle for a while.
 */
final class SegmentReads {
    private final Map<Subject, Read> awaitingFetch = new HashMap<>();
    private final Executor afterIdleTime;

    /** A parent span, and the operations below it. */
    final class Read {
        final Span span;
        private final Subject segment;
        private int open;
        private int joined;
        private Instant lastEnd;

        private Read(Subject segment, Span span) {
            this.segment = segment;
            this.span = span;
        }

        /** Notes that one of its operations has ended. */
        void leave() {
            synchronized (SegmentReads.this) {
                lastEnd = Instant.now();
                if (--open > 0) {
                    return;
                }
                if (awaitingFetch.get(segment) != this) {
                    span.end();
                    return;
                }
                int joinedBefore = joined;
                afterIdleTime.execute(() -> endIfIdle(joinedBefore));
            }
        }

        private void endIfIdle(int joinedBefore) {
            synchronized (SegmentReads.this) {
                if (joined == joinedBefore && awaitingFetch.remove(segment, this) && open == 0) {
                    span.end(lastEnd);
                }
            }
        }

        private Read join() {
            open++;
            joined++;
            return this;
        }
    }

    SegmentReads(Duration idle) {
        this(CompletableFuture.delayedExecutor(idle.toMillis(), TimeUnit.MILLISECONDS, Runnable::run));
    }

    SegmentReads(Executor afterIdleTime) {
        this.afterIdleTime = afterIdleTime;
    }

    /** Joins the segment's read, which begins with the given span if there is none. */
    synchronized Read joinWithIndex(Subject segment, Supplier<Span> parent) {
        return awaitingFetch.computeIfAbsent(segment, key -> new Read(key, parent.get())).join();
    }

    /** Joins the segment's read as its last operation; empty if no index was read just before. */
    synchronized Optional<Read> joinWithFetch(Subject segment) {
        return Optional.ofNullable(awaitingFetch.remove(segment)).map(Read::join);
    }

    /** Stops waiting for fetches. */
    synchronized void endAll() {
        List.copyOf(awaitingFetch.values()).forEach(read -> read.endIfIdle(read.joined));
    }
}

package io.aquifer.kafka.rpc;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Lets a read finish after an interrupt.
 *
 * <p>Kafka 3.9 and 4.0 interrupt the reader when a fetch has waited for {@code remote.fetch.max.wait.ms}, by when the consumer has had an
 * empty response. If the read then fails, Kafka logs an error, and the next fetch starts over without the indexes. A read that finishes
 * must not leave the flag set either: Kafka goes on with file channels, which an interrupt closes (KAFKA-15931).
 */
public final class InterruptGrace {
    /** Enough for the first read of a JVM, yet a silent service does not keep Kafka's reader threads for {@code aquifer.stall.ms}. */
    private static final long GRACE_NANOS = TimeUnit.SECONDS.toNanos(5);

    private InterruptGrace() {
    }

    /**
     * A wait that can be repeated after an interrupt.
     *
     * @param <T> its result.
     * @param <E> its failure.
     */
    @FunctionalInterface
    public interface Wait<T, E extends Exception> {
        /** Waits at most so long. */
        T upTo(long nanos) throws E, InterruptedException, TimeoutException;
    }

    /**
     * Waits, and after an interrupt goes on for a few seconds.
     *
     * @throws InterruptedException there was no result in that time, or a second interrupt.
     * @throws TimeoutException there was no result within the timeout, and no interrupt.
     */
    public static <T, E extends Exception> T await(long timeoutNanos, Wait<T, E> wait) throws E, InterruptedException, TimeoutException {
        long endsNanos = System.nanoTime() + timeoutNanos;
        try {
            return wait.upTo(timeoutNanos);
        } catch (InterruptedException interrupt) {
            try {
                return wait.upTo(Math.max(1, Math.min(GRACE_NANOS, endsNanos - System.nanoTime())));
            } catch (TimeoutException timeout) {
                throw interrupt;
            }
        }
    }

    /** Returns the result of a read, clearing an interrupt that came while it was not waiting. */
    public static <T> T finished(T result) {
        Thread.interrupted();
        return result;
    }
}

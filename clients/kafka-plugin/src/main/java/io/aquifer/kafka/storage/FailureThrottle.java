package io.aquifer.kafka.storage;

import com.google.common.base.Throwables;
import io.aquifer.kafka.telemetry.LogThrottle;
import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.UnaryOperator;

/**
 * Keeps failures from becoming a hot loop or a log flood. Kafka logs each with its stack trace and responds at once, and consumers fetch
 * again without a pause.
 */
public final class FailureThrottle {
    /** Below Kafka's default {@code remote.fetch.max.wait.ms}, so that the consumer still sees the error. */
    private static final long MIN_FAILED_READ_NANOS = TimeUnit.MILLISECONDS.toNanos(400);
    /** Leaves two of Kafka's ten reader threads to healthy segments. */
    private static final int MAX_DELAYED_READS = 8;

    private final Semaphore delayed = new Semaphore(MAX_DELAYED_READS);
    private final LogThrottle stackTraces = new LogThrottle();

    /** Removes the stack traces from all but one failure a minute. Messages and causes remain. */
    public <E extends Exception> E shorten(E failure) {
        if (!stackTraces.tryAcquire()) {
            Throwables.getCausalChain(failure).forEach(each -> each.setStackTrace(new StackTraceElement[0]));
        }
        return failure;
    }

    /** Shortens the failure of a read, and delays it if it came quickly. An interrupt ends the delay. */
    public <E extends Exception> E delay(long startNanos, E failure) {
        if (delayed.tryAcquire()) {
            try {
                TimeUnit.NANOSECONDS.sleep(startNanos + MIN_FAILED_READ_NANOS - System.nanoTime());
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
            } finally {
                delayed.release();
            }
        }
        return shorten(failure);
    }

    /** Applies {@link #delay} to failures in the middle of a stream, such as a corrupt chunk. */
    public InputStream wrap(long startNanos, InputStream stream, UnaryOperator<IOException> record) {
        return new FilterInputStream(stream) {
            @Override
            public int read(byte[] target, int offset, int length) throws IOException {
                try {
                    return in.read(target, offset, length);
                } catch (IOException error) {
                    throw delay(startNanos, record.apply(error));
                }
            }
        };
    }
}

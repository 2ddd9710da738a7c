package io.aquifer.kafka.background;

import io.aquifer.kafka.telemetry.LogThrottle;
import java.time.Duration;
import java.util.concurrent.Callable;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.slf4j.LoggerFactory;

/** A thread that repeats a pass until it is closed, and survives its failures. */
public final class Worker implements AutoCloseable {
    private static final Duration AFTER_FAILURE = Duration.ofSeconds(2);
    private static final long JOIN_MS = 1_000;

    private final Semaphore wakes = new Semaphore(0);
    private final LogThrottle warnings = new LogThrottle();
    private final Thread thread;
    private volatile boolean closed;

    /**
     * A worker that waits for {@link #start}.
     *
     * @param pass returns the longest pause before the next one.
     */
    public Worker(String name, Callable<Duration> pass) {
        thread = threads(name).newThread(() -> run(pass));
    }

    /** Makes numbered daemon threads. */
    public static ThreadFactory threads(String name) {
        AtomicInteger number = new AtomicInteger();
        return task -> {
            Thread thread = new Thread(task, name + "-" + number.incrementAndGet());
            thread.setDaemon(true);
            return thread;
        };
    }

    /** Runs the first pass. */
    public void start() {
        thread.start();
    }

    /** Ends the current or next pause, unless that follows a failure. */
    public void wake() {
        wakes.release();
    }

    /** Interrupts the pass, and waits briefly for its end. */
    @Override
    public void close() {
        closed = true;
        thread.interrupt();
        try {
            thread.join(JOIN_MS);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }

    private void run(Callable<Duration> pass) {
        while (!closed) {
            try {
                try {
                    wakes.drainPermits();
                    wakes.tryAcquire(pass.call().toNanos(), TimeUnit.NANOSECONDS);
                } catch (Exception | LinkageError error) {
                    if (closed) {
                        return;
                    }
                    if (warnings.tryAcquire()) {
                        LoggerFactory.getLogger(Worker.class).warn("{} failed; retrying: {}", thread.getName(), error.toString());
                    }
                    TimeUnit.NANOSECONDS.sleep(AFTER_FAILURE.toNanos());
                }
            } catch (InterruptedException error) {
                // The loop's condition decides.
            }
        }
    }
}

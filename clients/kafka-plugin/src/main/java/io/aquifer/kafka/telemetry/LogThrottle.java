package io.aquifer.kafka.telemetry;

import java.util.concurrent.TimeUnit;

/** Lets a recurring message through once a minute. Thread-safe. */
public final class LogThrottle {
    private long nextNanos = System.nanoTime();

    /** Whether the message may be logged now. */
    public synchronized boolean tryAcquire() {
        long now = System.nanoTime();
        if (now - nextNanos < 0) {
            return false;
        }
        nextNanos = now + TimeUnit.MINUTES.toNanos(1);
        return true;
    }
}

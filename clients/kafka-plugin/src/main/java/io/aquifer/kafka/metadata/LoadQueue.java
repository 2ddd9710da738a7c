package io.aquifer.kafka.metadata;

import java.util.ArrayDeque;
import java.util.Deque;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Limits concurrent loads, so that a broker with many partitions does not flood the service at start-up. Thread-safe.
 */
final class LoadQueue {
    private static final Logger LOG = LoggerFactory.getLogger(LoadQueue.class);

    private final int most;
    private final Deque<Runnable> waiting = new ArrayDeque<>();
    private int running;
    private boolean starting;

    LoadQueue(int most) {
        this.most = most;
    }

    /** Starts a load now or later; it must call {@link #finished} once. */
    void submit(Runnable load) {
        synchronized (this) {
            waiting.addLast(load);
        }
        startNext();
    }

    /** Releases a load's slot. */
    void finished() {
        synchronized (this) {
            running--;
        }
        startNext();
    }

    /** Starts loads in a loop, on one thread at a time, because thousands may complete synchronously. */
    private void startNext() {
        synchronized (this) {
            if (starting) {
                return;
            }
            starting = true;
        }
        for (Runnable next = next(); next != null; next = next()) {
            try {
                next.run();
            } catch (RuntimeException error) {
                LOG.error("Cannot load a partition's metadata; it is not ready until its next leadership change", error);
                synchronized (this) {
                    running--;
                }
            }
        }
    }

    private synchronized Runnable next() {
        Runnable next = running < most ? waiting.pollFirst() : null;
        if (next == null) {
            starting = false;
        } else {
            running++;
        }
        return next;
    }
}

package io.aquifer.kafka.background;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** Runs a step for many items on a bounded number of threads, which all callers share. It has no threads while it is idle. Thread-safe. */
public final class FanOut implements AutoCloseable {
    private static final long IDLE_S = 10;

    private final ThreadPoolExecutor pool;

    /** The work for one item. */
    public interface Step<T> {
        /** May be interrupted. */
        void run(T item) throws Exception;
    }

    /** Starts no thread yet. */
    public FanOut(String name, int maxThreads) {
        pool = new ThreadPoolExecutor(maxThreads, maxThreads, IDLE_S, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), Worker.threads(name));
        pool.allowCoreThreadTimeOut(true);
    }

    /** Runs the step for every item, and then throws the first failure. An interrupt cancels the steps that have not ended. */
    public <T> void run(Collection<T> items, Step<T> step) throws Exception {
        List<Future<?>> futures = new ArrayList<>();
        Exception failure = null;
        try {
            for (T item : items) {
                futures.add(pool.submit(() -> {
                    step.run(item);
                    return null;
                }));
            }
            for (Future<?> future : futures) {
                try {
                    future.get();
                } catch (ExecutionException error) {
                    if (failure == null) {
                        failure = error.getCause() instanceof Exception cause ? cause : error;
                    }
                }
            }
        } finally {
            futures.forEach(future -> future.cancel(true));
        }
        if (failure != null) {
            throw failure;
        }
    }

    /** Interrupts the running steps. The callers of the others get a {@link CancellationException}. */
    @Override
    public void close() {
        pool.shutdownNow().forEach(task -> ((Future<?>) task).cancel(false));
    }
}

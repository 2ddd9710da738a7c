package io.aquifer.kafka.background;

import com.google.common.cache.Cache;
import com.google.common.cache.CacheBuilder;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.common.errors.ReplicaNotAvailableException;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * Makes remote calls for threads that must not wait long. Such a thread gets a retriable error while the call goes on, and its
 * next attempt finds the result. After one call was slow or failed, no thread waits until a call succeeds. Thread-safe.
 */
public final class Prefetcher implements AutoCloseable {
    private static final int THREADS = 8;
    private static final int MAX_IN_FLIGHT = 64;
    private static final int MAX_KEPT_BYTES = 64 << 20;
    private static final int ENTRY_BYTES = 1024;
    private static final String SLOW = "the service is slow";

    private final ExecutorService executor = Executors.newFixedThreadPool(THREADS, Worker.threads("aquifer-prefetch"));
    private final Map<Object, CompletableFuture<Object>> inFlight = new HashMap<>();
    // The weight is capped, so that even a huge result stays until the next attempt.
    private final Cache<Object, Object> results = CacheBuilder.newBuilder().concurrencyLevel(1).expireAfterWrite(30, TimeUnit.SECONDS)
            .maximumWeight(MAX_KEPT_BYTES)
            .weigher((key, value) -> ENTRY_BYTES + (value instanceof byte[] bytes ? Math.min(bytes.length, MAX_KEPT_BYTES / 8) : 0))
            .build();
    private String trouble;

    /**
     * The result of a call, which is shared by those with an equal key. The key also names it in errors.
     *
     * @throws ReplicaNotAvailableException there is no result yet.
     * @throws RemoteStorageException the call failed within the wait, or its subject does not exist.
     */
    @SuppressWarnings("unchecked")
    public <T> T get(Object key, Duration wait, Callable<T> call) throws RemoteStorageException {
        CompletableFuture<Object> future;
        long waitNanos;
        synchronized (this) {
            future = start(key, call);
            waitNanos = trouble == null ? wait.toNanos() : 0;
        }
        try {
            Object result = future.get(waitNanos, TimeUnit.NANOSECONDS);
            if (result instanceof RemoteResourceNotFoundException missing) {
                throw missing;
            }
            return (T) result;
        } catch (TimeoutException error) {
            throw notYet(key, future);
        } catch (ExecutionException error) {
            throw new RemoteStorageException(error.getCause().getMessage(), error.getCause());
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new RemoteStorageException("interrupted while waiting for " + key, error);
        }
    }

    /** Cancels the calls in flight. */
    @Override
    public void close() {
        executor.shutdownNow();
    }

    private CompletableFuture<Object> start(Object key, Callable<?> call) {
        Object kept = results.getIfPresent(key);
        if (kept != null) {
            return CompletableFuture.completedFuture(kept);
        }
        CompletableFuture<Object> future = inFlight.get(key);
        if (future == null) {
            future = new CompletableFuture<>();
            if (inFlight.size() < MAX_IN_FLIGHT) {
                try {
                    executor.execute(() -> run(key, call));
                    inFlight.put(key, future);
                } catch (RejectedExecutionException error) {
                    future.completeExceptionally(new RemoteStorageException("the plugin is closed"));
                }
            } else if (trouble == null) {
                trouble = SLOW;
            }
        }
        return future;
    }

    private void run(Object key, Callable<?> call) {
        Object result;
        try {
            result = call.call();
        } catch (RemoteResourceNotFoundException error) {
            result = error;
        } catch (Exception | Error error) {
            synchronized (this) {
                trouble = String.valueOf(error.getMessage());
                inFlight.remove(key).completeExceptionally(error);
            }
            return;
        }
        synchronized (this) {
            trouble = null;
            results.put(key, result);
            inFlight.remove(key).complete(result);
        }
    }

    private synchronized ReplicaNotAvailableException notYet(Object key, CompletableFuture<Object> future) {
        if (trouble == null && !future.isDone()) {
            trouble = SLOW;
        }
        return new ReplicaNotAvailableException(key + " is being fetched in the background; " + (trouble == null ? SLOW : trouble));
    }
}

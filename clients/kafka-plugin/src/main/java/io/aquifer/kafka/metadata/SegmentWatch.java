package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.SegmentWatchServiceGrpc;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchSegmentsRequest;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchSegmentsResponse;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.rpc.Endpoint;
import io.aquifer.kafka.rpc.Endpoints;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Failures;
import io.aquifer.kafka.telemetry.LogThrottle;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import org.apache.kafka.common.TopicIdPartition;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The broker's one stream of segment metadata, which opens with the first partition. A stream that fails or falls silent is resumed
 * from the cursors, on another endpoint if possible. Thread-safe, since all work runs on the scheduler's only thread.
 */
final class SegmentWatch {
    private static final Logger LOG = LoggerFactory.getLogger(SegmentWatch.class);
    private static final long FIRST_BACKOFF_MS = 100;
    /** A third of the silence after which the service ends a stream. */
    private static final long HEARTBEAT_MS = 10_000;

    /** Why the watch has been failing since a time. */
    record Failure(String text, long sinceNanos) {
    }

    private final Endpoints endpoints;
    private final ScheduledExecutorService scheduler;
    private final WatchedPartitions partitions;
    private final long lifetimeMs;
    private final Duration patience;
    private final long backoffMaxMs;
    private final LogThrottle warnings = new LogThrottle();
    private Stream current;
    private boolean isStarted;
    private boolean isFlushDue;
    private int failuresInRow;
    private volatile long failedStreams;
    private volatile Failure failure;
    private volatile boolean isRecovering;

    SegmentWatch(Endpoints endpoints, ScheduledExecutorService scheduler, Settings settings) {
        this.endpoints = endpoints;
        this.scheduler = scheduler;
        lifetimeMs = settings.number(Property.WATCH_DEADLINE_MS);
        patience = settings.duration(Property.DEADLINE_MS);
        backoffMaxMs = settings.number(Property.WATCH_BACKOFF_MAX_MS);
        partitions = new WatchedPartitions(settings.number(Property.LOADS_AT_ONCE), (retry, failures) -> later(backoffMs(failures), () -> {
            retry.run();
            flushSoon();
        }));
    }

    /** Starts to keep a view current, if it is still wanted by then; returns at once. */
    void add(TopicIdPartition partition, PartitionView view, BooleanSupplier isWanted) {
        run(() -> {
            if (isWanted.getAsBoolean()) {
                partitions.add(partition, view);
                flushSoon();
            }
        });
    }

    /** Stops updating a view; returns at once. */
    void remove(PartitionView view) {
        run(() -> {
            partitions.remove(view);
            flushSoon();
        });
    }

    /** Why no stream works, unless the current one makes progress. */
    Optional<Failure> failure() {
        return isRecovering ? Optional.empty() : Optional.ofNullable(failure);
    }

    /** Number of streams that have failed. */
    long failedStreams() {
        return failedStreams;
    }

    /** Sends after the tasks that are queued, so that their changes share requests. */
    private void flushSoon() {
        if (!isFlushDue) {
            isFlushDue = true;
            run(() -> {
                isFlushDue = false;
                if (!isStarted) {
                    isStarted = true;
                    open();
                } else if (current != null) {
                    current.flush();
                }
            });
        }
    }

    private void open() {
        try {
            Stream stream = new Stream(endpoints.choose(null));
            current = stream;
            stream.start();
        } catch (RuntimeException error) {
            failed("cannot open a stream: " + Failures.textOf(error), false);
        }
    }

    private void failed(String text, boolean isOutage) {
        failedStreams++;
        isRecovering = false;
        // An outage is logged once, but whatever else follows it is logged too.
        if (failure == null || (!isOutage && warnings.tryAcquire())) {
            LOG.warn("The watch of segment metadata failed; queries use cached metadata and new partitions wait: {}", text);
        }
        failure = new Failure(text, failure == null ? System.nanoTime() : failure.sinceNanos());
        reopen(backoffMs(++failuresInRow));
    }

    private void reopen(long afterMs) {
        Stream ended = current;
        current = null;
        if (ended != null) {
            ended.call.cancel("the stream is replaced", null);
        }
        partitions.streamEnded();
        later(afterMs, this::open);
    }

    /** Backoff after a number of consecutive failures. The jitter keeps brokers from reconnecting together. */
    private long backoffMs(int failures) {
        long longest = Math.min(backoffMaxMs, FIRST_BACKOFF_MS << Math.min(failures - 1, 10));
        return ThreadLocalRandom.current().nextLong(longest / 2, longest + 1);
    }

    private void run(Runnable task) {
        later(0, task);
    }

    private void later(long delayMs, Runnable task) {
        try {
            scheduler.schedule(() -> {
                try {
                    task.run();
                } catch (RuntimeException error) {
                    LOG.error("The watch of segment metadata met an unexpected error", error);
                    if (current != null) {
                        failed(Failures.textOf(error), false);
                    }
                }
            }, delayMs, TimeUnit.MILLISECONDS);
        } catch (RejectedExecutionException error) {
            // The manager is closed.
        }
    }

    /** One call. It takes the next response only after it has applied the last, which slows the service down to this broker's pace. */
    private final class Stream extends ClientCall.Listener<WatchSegmentsResponse> {
        private final Endpoint endpoint;
        private final ClientCall<WatchSegmentsRequest, WatchSegmentsResponse> call;
        private boolean isGreeted;
        private boolean hasSettled;
        private boolean isEnding;
        private long responses;

        Stream(Endpoint endpoint) {
            this.endpoint = endpoint;
            endpoint.reconnect();
            CallOptions options = CallOptions.DEFAULT.withExecutor(SegmentWatch.this::run)
                    .withDeadlineAfter(lifetimeMs + 2 * patience.toMillis(), TimeUnit.MILLISECONDS);
            call = endpoint.channel().newCall(SegmentWatchServiceGrpc.getWatchSegmentsMethod(), options);
        }

        void start() {
            call.start(this, new Metadata());
            call.request(1);
            call.sendMessage(WatchSegmentsRequest.getDefaultInstance());
            expectResponse();
        }

        /** Sends the changes of the set. They wait for the first response, which says whether the cursors are valid. */
        void flush() {
            while (isGreeted && !isEnding) {
                Optional<WatchSegmentsRequest> request = partitions.nextRequest();
                if (request.isEmpty()) {
                    return;
                }
                call.sendMessage(request.get());
            }
        }

        @Override
        public void onMessage(WatchSegmentsResponse response) {
            if (current != this) {
                return;
            }
            responses++;
            if (!partitions.continues(response.getHistory())) {
                LOG.warn("The metadata database was rebuilt or replaced; reloading all partitions");
                reopen(backoffMs(++failuresInRow));
                return;
            }
            if (!isGreeted) {
                isGreeted = true;
                laterIfCurrent(HEARTBEAT_MS, this::beat);
            }
            response.getUpdatesList().forEach(partitions::received);
            isRecovering |= response.getUpdatesCount() > 0;
            if (!hasSettled && partitions.isSettled()) {
                settled();
            }
            flush();
            call.request(1);
        }

        @Override
        public void onClose(Status status, Metadata trailers) {
            if (current != this) {
                return;
            }
            if (status.isOk() && isEnding) {
                reopen(0);
            } else {
                broke(RpcException.of((status.isOk() ? Status.UNAVAILABLE.withDescription("the service ended the stream") : status)
                        .asException(trailers)));
            }
        }

        private void settled() {
            hasSettled = true;
            failuresInRow = 0;
            if (failure != null) {
                failure = null;
                LOG.info("The metadata service at {} is available again", endpoint);
            }
            // Renewals spread the brokers over the replicas of the service. Lifetimes vary, so that they do not all end at once.
            laterIfCurrent((long) (lifetimeMs * ThreadLocalRandom.current().nextDouble(0.8, 1.0)), () -> {
                isEnding = true;
                call.halfClose();
            });
        }

        private void beat() {
            if (!isEnding) {
                call.sendMessage(WatchSegmentsRequest.getDefaultInstance());
                laterIfCurrent(HEARTBEAT_MS, this::beat);
            }
            expectResponse();
        }

        private void expectResponse() {
            long before = responses;
            laterIfCurrent(patience.toMillis(), () -> {
                if (responses == before) {
                    broke(RpcException.stalled(patience, null));
                }
            });
        }

        private void broke(RpcException error) {
            endpoint.failed(error);
            if (error.isEndpointDown() && hasSettled && endpoints.all().stream().anyMatch(Endpoint::isServing)) {
                // This is no outage unless the next stream fails too. A copy that was refused meanwhile would wait for Kafka's task interval.
                failedStreams++;
                reopen(backoffMs(++failuresInRow));
                return;
            }
            failed(endpoint + ": " + Failures.textOf(error), error.isEndpointDown());
        }

        private void laterIfCurrent(long delayMs, Runnable task) {
            later(delayMs, () -> {
                if (current == this) {
                    task.run();
                }
            });
        }
    }
}

package io.aquifer.kafka.rpc;

import aquifer.common.v1.Health.UnreachablePeer;
import com.google.common.collect.ImmutableList;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.telemetry.Operation;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientInterceptors;
import io.grpc.MethodDescriptor;
import io.grpc.Status.Code;
import io.grpc.StatusException;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;

/** Makes calls with failover, deadlines and retries. Thread-safe. */
public final class Caller {
    private static final long RECONNECT_NANOS = TimeUnit.MILLISECONDS.toNanos(200);

    private final Endpoints endpoints;
    private final RetryPolicy policy;
    private final Duration deadline;

    /** A caller of endpoints. */
    public Caller(Endpoints endpoints, Settings settings) {
        this(endpoints, RetryPolicy.of(settings), settings.duration(Property.DEADLINE_MS));
    }

    private Caller(Endpoints endpoints, RetryPolicy policy, Duration deadline) {
        this.endpoints = endpoints;
        this.policy = policy;
        this.deadline = deadline;
    }

    /** The same caller with another deadline in place of {@code aquifer.deadline.ms}. */
    public Caller within(Duration other) {
        return new Caller(endpoints, policy, other);
    }

    /** The replicas that it cannot reach; see {@link Endpoints#unreachable}. */
    public List<UnreachablePeer> unreachable() {
        return endpoints.unreachable();
    }

    /**
     * One attempt of a call.
     *
     * @param <T> the result type.
     */
    @FunctionalInterface
    public interface Attempt<T> {
        /** Calls with these options, which carry the deadline. */
        T run(Channel channel, CallOptions options) throws RpcException, StatusException, InterruptedException;
    }

    /**
     * Calls a unary method within {@code aquifer.deadline.ms}.
     *
     * @throws RpcException the final failure.
     */
    public <Q, A> A unary(Operation operation, String affinity, MethodDescriptor<Q, A> method, Q request) throws RpcException {
        return unaryWithFreshRequests(operation, affinity, method, () -> request);
    }

    /** Like {@link #unary}, with a new request for each attempt. */
    public <Q, A> A unaryWithFreshRequests(Operation operation, String affinity, MethodDescriptor<Q, A> method, Supplier<Q> requests)
            throws RpcException {
        Attempt<A> attempt = (channel, options) -> ClientCalls.blockingUnaryCall(channel, method, options, requests.get());
        return call(operation, affinity, deadline, attempt);
    }

    /** Like {@link #unary}, for a method that streams its responses. */
    public <Q, A> List<A> all(Operation operation, MethodDescriptor<Q, A> method, Q request) throws RpcException {
        return call(operation, null, deadline, (channel, options) ->
                ImmutableList.copyOf(ClientCalls.blockingServerStreamingCall(channel, method, options, request)));
    }

    /** Like {@link #unary}, for a call that a read waits for: an interrupt starts its {@link InterruptGrace}. */
    public <Q, A> A unaryForRead(Operation operation, String affinity, MethodDescriptor<Q, A> method, Q request) throws RpcException {
        return call(operation, affinity, deadline, (channel, options) -> {
            Future<A> answer = ClientCalls.futureUnaryCall(channel.newCall(method, options), request);
            try {
                return InterruptGrace.<A, ExecutionException>await(deadline.toNanos(), nanos -> answer.get(nanos, TimeUnit.NANOSECONDS));
            } catch (ExecutionException error) {
                throw RpcException.of(error.getCause());
            } catch (TimeoutException error) {
                throw RpcException.outOfTime(error);
            } finally {
                answer.cancel(true);
            }
        });
    }

    /**
     * Runs attempts until one succeeds or there is no next one.
     *
     * @param affinity see {@link Endpoints#choose(String)}.
     * @param total time for all of them.
     * @throws RpcException the final failure; an interrupt leaves the thread's flag set.
     */
    public <T> T call(Operation operation, String affinity, Duration total, Attempt<T> attempt) throws RpcException {
        long endsNanos = System.nanoTime() + total.toNanos();
        List<Endpoint> tried = new ArrayList<>();
        RpcException last = null;
        for (int number = 1; ; number++) {
            // A quota or a conflict is no reason to leave the zone.
            Endpoint endpoint = endpoints.choose(affinity, tried, last != null && (last.isEndpointDown() || last.code() == Code.UNAVAILABLE));
            tried.add(endpoint);
            long remainingNanos = endsNanos - System.nanoTime();
            if (remainingNanos <= 0) {
                throw RpcException.outOfTime(last);
            }
            try {
                return attempted(operation, endpoint, remainingNanos, attempt);
            } catch (RpcException failure) {
                last = failure;
                boolean hasOther = endpoints.all().stream().anyMatch(each -> each.isServing() && !tried.contains(each));
                pauseOrThrow(operation, failure, number, endsNanos, hasOther);
            }
        }
    }

    private <T> T attempted(Operation operation, Endpoint endpoint, long remainingNanos, Attempt<T> attempt) throws RpcException {
        operation.attempting(endpoint.toString());
        Channel channel = ClientInterceptors.intercept(
                endpoint.channel(), MetadataUtils.newAttachHeadersInterceptor(operation.headers()));
        try {
            awaitReconnect(endpoint, remainingNanos);
            return attempt.run(channel, CallOptions.DEFAULT.withDeadlineAfter(remainingNanos, TimeUnit.NANOSECONDS));
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw RpcException.interrupted(error);
        } catch (StatusException | StatusRuntimeException | RpcException error) {
            if (Thread.currentThread().isInterrupted()) {
                throw RpcException.interrupted(asInterrupt(error));
            }
            RpcException failure = RpcException.of(error);
            endpoint.failed(failure);
            throw failure;
        }
    }

    private static void awaitReconnect(Endpoint endpoint, long remainingNanos) throws InterruptedException {
        try {
            endpoint.reconnect().get(Math.min(RECONNECT_NANOS, remainingNanos), TimeUnit.NANOSECONDS);
        } catch (TimeoutException | ExecutionException error) {
            // Still broken: the call fails at once and says why.
        }
    }

    private void pauseOrThrow(Operation operation, RpcException failure, int attempt, long endsNanos, boolean hasOther)
            throws RpcException {
        Optional<Duration> pause = policy.pause(failure, attempt);
        if (pause.isEmpty() || System.nanoTime() + pause.get().toNanos() - endsNanos >= 0) {
            throw failure;
        }
        Duration chosen = hasOther && failure.isEndpointDown() ? Duration.ZERO : pause.get();
        operation.retrying(failure.reason(), attempt, chosen);
        try {
            TimeUnit.NANOSECONDS.sleep(chosen.toNanos());
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw RpcException.interrupted(error);
        }
    }

    private static InterruptedException asInterrupt(Throwable cause) {
        InterruptedException interrupt = new InterruptedException("interrupted while waiting for the service");
        interrupt.initCause(cause);
        return interrupt;
    }
}

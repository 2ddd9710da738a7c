package io.aquifer.kafka.rpc;

import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.config.HostPort;
import io.grpc.Channel;
import io.grpc.ManagedChannel;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.function.LongPredicate;

/** One replica of a service, with its connection and its health. */
public final class Endpoint {
    private final HostPort address;
    private final RenewedChannel channel;
    private final Health health;
    private volatile Worker prober;

    Endpoint(HostPort address, RenewedChannel channel, Health health) {
        this.health = health;
        this.address = address;
        this.channel = channel;
    }

    /** The endpoint's address. */
    public HostPort address() {
        return address;
    }

    /** The connection, made by the first call. */
    public Channel channel() {
        return channel;
    }

    /** Whether its last probe succeeded. */
    public boolean isServing() {
        return health.rank("").isServing();
    }

    /** Notes a call's failure. If the replica was unavailable or too slow, it is avoided until a probe succeeds. */
    public void failed(RpcException failure) {
        if ((failure.isEndpointDown() || failure.code() == Code.DEADLINE_EXCEEDED) && health.callFailed(System.nanoTime())) {
            prober.wake();
        }
    }

    /**
     * Reconnects a failed channel now, skipping gRPC's backoff of up to two minutes.
     *
     * @return completes when the connection is made or was not broken.
     */
    public CompletableFuture<Void> reconnect() {
        return channel.reconnect();
    }

    /** Connects and probes in the background, until it is shut down. */
    void startProbing(Duration connectTimeout, LongPredicate hasAnyServedSince, BooleanSupplier hasAnotherStalled) {
        prober = new Worker("aquifer-probe-" + address,
                new Prober(toString(), channel, health, connectTimeout, hasAnyServedSince, hasAnotherStalled));
        prober.start();
    }

    /** Shuts it down if no call is in flight, and returns whether it did. */
    boolean shutdownIfDrained() {
        boolean isDrained = channel.drain();
        if (isDrained) {
            shutdownNow();
        }
        return isDrained;
    }

    /** Closes its connections; calls in flight fail. */
    void shutdownNow() {
        if (prober != null) {
            prober.close();
        }
        channel.shutdownNow();
    }

    /** Its connections that are not closed. */
    List<ManagedChannel> connections() {
        return channel.all();
    }

    Health health() {
        return health;
    }

    @Override
    public String toString() {
        return address.toString();
    }
}

package io.aquifer.kafka.rpc;

import io.aquifer.kafka.config.HostPort;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ConnectivityState;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BiFunction;
import java.util.function.Supplier;

/**
 * A channel to one service process. New calls use the latest certificates; calls in flight finish on their old
 * connection, which then closes. The {@link Prober} replaces a connection that fails. Thread-safe.
 */
final class RenewedChannel extends Channel {
    /** One of gRPC's channels, whose credentials are fixed, and the number of calls that begin. Guarded by the owner's lock. */
    private static final class Connection {
        private final TlsMaterial material;
        private final ManagedChannel channel;
        private CompletableFuture<Void> broken = CompletableFuture.completedFuture(null);
        private int beginning;
        private boolean isUsed;
        private volatile String abortedBecause;

        Connection(TlsMaterial material, ManagedChannel channel) {
            this.material = material;
            this.channel = channel;
        }
    }

    /** A connection on trial, which takes no calls and is closed unless it is adopted. */
    final class Spare implements AutoCloseable {
        private final Connection connection = made();
        private boolean isAdopted;

        HealthCheck check() {
            return new HealthCheck(connection.channel);
        }

        /** Makes it the connection of new calls. */
        void adopt() {
            synchronized (RenewedChannel.this) {
                isAdopted = replace(() -> connection);
            }
            closeRetired();
        }

        @Override
        public void close() {
            if (!isAdopted) {
                connection.channel.shutdownNow();
            }
        }
    }

    /** Counts a call's signs of life, and tells it why it was aborted. */
    private final class Observer<A> extends SimpleForwardingClientCallListener<A> {
        private final Connection connection;
        private final boolean isUpload;
        private boolean wasReady;

        Observer(ClientCall.Listener<A> listener, Connection connection, boolean isUpload) {
            super(listener);
            this.connection = connection;
            this.isUpload = isUpload;
            if (isUpload) {
                uploads.incrementAndGet();
            }
        }

        @Override
        public void onMessage(A message) {
            progress.incrementAndGet();
            super.onMessage(message);
        }

        @Override
        public void onReady() {
            // A new call is ready even on a dead connection. It becomes ready again only when its data has left.
            if (wasReady) {
                progress.incrementAndGet();
            }
            wasReady = true;
            super.onReady();
        }

        @Override
        public void onClose(Status status, Metadata trailers) {
            if (isUpload) {
                uploads.decrementAndGet();
            }
            // A response of the service has trailers, and keeps its status.
            boolean isAborted = connection.abortedBecause != null && !status.isOk() && trailers.keys().isEmpty();
            super.onClose(isAborted ? Status.UNAVAILABLE.withDescription(connection.abortedBecause) : status, trailers);
        }
    }

    private final AtomicLong progress = new AtomicLong();
    private final AtomicInteger uploads = new AtomicInteger();
    private final BiFunction<TlsMaterial, Runnable, ManagedChannel> make;
    private final HostPort dialed;
    private final TlsFiles files;
    private final List<Connection> retired = new ArrayList<>();
    private Connection current;
    private boolean closed;

    /**
     * Connects with the first call.
     *
     * @param files null for plaintext.
     * @param make makes a connection with material, null for plaintext, that runs a callback when data arrives.
     */
    RenewedChannel(HostPort dialed, TlsFiles files, BiFunction<TlsMaterial, Runnable, ManagedChannel> make) {
        this.dialed = dialed;
        this.files = files;
        this.make = make;
        this.current = made();
    }

    @Override
    public <Q, A> ClientCall<Q, A> newCall(MethodDescriptor<Q, A> method, CallOptions options) {
        Connection connection = taken(true);
        AtomicBoolean begun = new AtomicBoolean();
        return new SimpleForwardingClientCall<>(connection.channel.newCall(method, options)) {
            @Override
            public void start(Listener<A> listener, Metadata headers) {
                try {
                    super.start(new Observer<>(listener, connection, !method.getType().clientSendsOneMessage()), headers);
                } finally {
                    if (begun.compareAndSet(false, true)) {
                        begun(connection);
                    }
                }
            }
        };
    }

    @Override
    public String authority() {
        return newest().channel.authority();
    }

    /** Starts a health check on the connection of new calls. */
    HealthCheck check() {
        Connection connection = taken(false);
        try {
            return new HealthCheck(connection.channel);
        } finally {
            begun(connection);
        }
    }

    Spare spare() {
        return new Spare();
    }

    /** A number that rises whenever data arrives, or a call gets rid of buffered data. */
    long progress() {
        return progress.get();
    }

    /** Begins to watch what the kernel has yet to deliver. */
    SendQueues sendQueues() {
        return new SendQueues(dialed);
    }

    /** Whether a call with a stream of requests is in flight. */
    boolean isUploading() {
        return uploads.get() > 0;
    }

    /** Fails the calls in flight as unavailable, by closing the connections that have had any. */
    void abortCalls(String reason) {
        for (Connection connection : retireUsed()) {
            connection.abortedBecause = reason;
            connection.channel.shutdownNow();
        }
    }

    /** Lets the connections of calls close when those finish, and returns whether all have. Health checks go on. */
    boolean drain() {
        List<Connection> used = retireUsed();
        closeRetired();
        return used.stream().allMatch(each -> each.channel.isTerminated());
    }

    /**
     * Reconnects a failed channel now, skipping gRPC's backoff of up to two minutes.
     *
     * @return completes when the connection is made or was not broken; shared by all callers, because gRPC retains
     *     every waiter for the whole outage.
     */
    CompletableFuture<Void> reconnect() {
        Connection connection = newest();
        if (connection.channel.getState(false) != ConnectivityState.TRANSIENT_FAILURE) {
            return CompletableFuture.completedFuture(null);
        }
        CompletableFuture<Void> wait = new CompletableFuture<>();
        synchronized (this) {
            if (!connection.broken.isDone()) {
                wait = connection.broken;
            } else {
                connection.broken = wait;
                CompletableFuture<Void> made = wait;
                connection.channel.notifyWhenStateChanged(ConnectivityState.TRANSIENT_FAILURE, () -> made.complete(null));
            }
        }
        connection.channel.resetConnectBackoff();
        return wait;
    }

    /** Closes all connections; calls in flight fail. */
    void shutdownNow() {
        synchronized (this) {
            closed = true;
        }
        all().forEach(ManagedChannel::shutdownNow);
    }

    /** Every connection that is not closed. */
    synchronized List<ManagedChannel> all() {
        List<ManagedChannel> found = new ArrayList<>(List.of(current.channel));
        retired.forEach(each -> found.add(each.channel));
        return found;
    }

    private synchronized List<Connection> retireUsed() {
        if (current.isUsed) {
            replace(this::made);
        }
        return retired.stream().filter(each -> each.isUsed).toList();
    }

    /** Retires the current connection, unless the channel is closed. The caller holds the lock. */
    private boolean replace(Supplier<Connection> next) {
        if (!closed) {
            Connection former = current;
            current = next.get();
            retired.add(former);
        }
        return !closed;
    }

    private Connection taken(boolean isForCall) {
        renewWhenDue();
        synchronized (this) {
            current.isUsed |= isForCall;
            current.beginning++;
            return current;
        }
    }

    private void begun(Connection connection) {
        synchronized (this) {
            connection.beginning--;
        }
        closeRetired();
    }

    private Connection newest() {
        renewWhenDue();
        synchronized (this) {
            return current;
        }
    }

    private void renewWhenDue() {
        if (files == null) {
            return;
        }
        files.lookWhenDue();
        synchronized (this) {
            if (files.material() == current.material) {
                return;
            }
            replace(this::made);
        }
        closeRetired();
    }

    private Connection made() {
        TlsMaterial material = files == null ? null : files.material();
        return new Connection(material, make.apply(material, progress::incrementAndGet));
    }

    /** Shuts down replaced channels on which no call is starting; gRPC lets their running calls finish. */
    private void closeRetired() {
        List<ManagedChannel> unused;
        synchronized (this) {
            retired.removeIf(each -> each.channel.isTerminated());
            unused = retired.stream().filter(each -> each.beginning == 0).map(each -> each.channel).toList();
        }
        unused.forEach(ManagedChannel::shutdown);
    }
}

package io.aquifer.kafka.rpc;

import io.aquifer.kafka.config.HostPort;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import io.grpc.netty.NettyChannelBuilder;
import io.netty.channel.ChannelOption;
import java.util.Optional;
import java.util.concurrent.TimeUnit;

/** Creates channels from the settings. */
final class ChannelFactory {
    private static final int MAX_MESSAGE_BYTES = 4 * 1024 * 1024;

    private final Settings settings;
    private final Optional<BearerToken> token;
    private final Optional<DatabaseWitness> witness;

    ChannelFactory(Settings settings) {
        this.settings = settings;
        this.token = settings.file(Property.TOKEN_FILE).map(file -> new BearerToken(file, settings.duration(Property.TLS_RELOAD_MS)));
        this.witness = settings.logDir().filter(each -> settings.role() == Role.METADATA).map(DatabaseWitness::new);
    }

    /**
     * Creates a channel that connects on its first call.
     *
     * @param target as configured; certificates name it, not the addresses it resolves to.
     * @param material null for plaintext.
     * @param onData runs whenever data arrives, on a thread that must not block.
     */
    ManagedChannel open(HostPort address, HostPort target, TlsMaterial material, Runnable onData) {
        NettyChannelBuilder builder = NettyChannelBuilder.forAddress(address.host(), address.port())
                .userAgent(ClusterLevel.USER_AGENT)
                .maxInboundMessageSize(MAX_MESSAGE_BYTES)
                .flowControlWindow(settings.number(Property.FETCH_WINDOW_BYTES))
                .keepAliveTime(settings.number(Property.KEEPALIVE_MS), TimeUnit.MILLISECONDS)
                .keepAliveTimeout(settings.number(Property.KEEPALIVE_TIMEOUT_MS), TimeUnit.MILLISECONDS)
                .keepAliveWithoutCalls(true)
                .withOption(ChannelOption.CONNECT_TIMEOUT_MILLIS, settings.number(Property.CONNECT_TIMEOUT_MS))
                .withOption(ChannelOption.RECVBUF_ALLOCATOR, new WatchedReads(onData))
                // Retries at two levels multiply; ours know RetryInfo.
                .disableRetry();
        witness.ifPresent(each -> builder.intercept(exceptForProbes(each)));
        if (!address.equals(target)) {
            builder.overrideAuthority(target.toString());
        }
        if (!address.host().equalsIgnoreCase(target.host())) {
            builder.proxyDetector(ignored -> null);
        }
        if (material == null) {
            return builder.usePlaintext().build();
        }
        settings.text(Property.TLS_SERVER_NAME).ifPresent(builder::overrideAuthority);
        token.ifPresent(each -> builder.intercept(each));
        return builder.sslContext(material.context()).build();
    }

    /** Keeps an interceptor from health checks, which must wait neither for the database nor for this broker's disk. */
    private static ClientInterceptor exceptForProbes(ClientInterceptor interceptor) {
        return new ClientInterceptor() {
            @Override
            public <Q, A> ClientCall<Q, A> interceptCall(MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
                return method == HealthCheck.METHOD ? next.newCall(method, options) : interceptor.interceptCall(method, options, next);
            }
        };
    }
}

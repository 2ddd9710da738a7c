package io.aquifer.kafka.rpc;

import io.grpc.Channel;
import io.netty.util.internal.logging.InternalLoggerFactory;
import io.netty.util.internal.logging.JdkLoggerFactory;
import java.util.logging.Level;
import java.util.logging.Logger;

/**
 * Keeps the bundled gRPC and Netty from logging below INFO, where they print each call's bearer token and records.
 *
 * <p>Netty would follow the broker's root logger. It is sent to {@code java.util.logging}, which gRPC uses too.
 */
final class LibraryLogs {
    /** Held here, because a logger that is collected loses its level. */
    private static final Logger GRPC = Logger.getLogger(Channel.class.getPackageName());

    private LibraryLogs() {}

    /** Call it before a class of Netty is used: each keeps the logger that it got when it was loaded. Idempotent. */
    static void limit() {
        InternalLoggerFactory.setDefaultFactory(JdkLoggerFactory.INSTANCE);
        if (GRPC.isLoggable(Level.CONFIG)) {
            GRPC.setLevel(Level.INFO);
        }
    }
}

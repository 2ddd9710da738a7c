package io.aquifer.kafka.rpc;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.SettingsException;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.regex.Pattern;
import org.slf4j.LoggerFactory;

/** Sends the token of {@code aquifer.token.file} with every call. The last valid token stays in use while the file is invalid. Thread-safe. */
final class BearerToken implements ClientInterceptor {
    private static final Metadata.Key<String> AUTHORIZATION = Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
    private static final Pattern TOKEN = Pattern.compile("[A-Za-z0-9._~+/-]{16,1024}={0,2}");
    private static final Pattern COMMENT = Pattern.compile("(^|\\s)#[^\\r\\n]*");

    private final Path file;
    private final long intervalNanos;
    private long readAtNanos = System.nanoTime();
    private String token;

    /**
     * Reads the file.
     *
     * @throws SettingsException it does not hold one token.
     */
    BearerToken(Path file, Duration interval) {
        this.file = file;
        this.intervalNanos = interval.toNanos();
        this.token = read();
    }

    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        return new SimpleForwardingClientCall<Q, R>(next.newCall(method, options)) {
            @Override
            public void start(ClientCall.Listener<R> listener, Metadata headers) {
                headers.discardAll(AUTHORIZATION);
                headers.put(AUTHORIZATION, "Bearer " + current());
                super.start(listener, headers);
            }
        };
    }

    /** The token; rereads the file at most once per interval. */
    synchronized String current() {
        long now = System.nanoTime();
        if (now - readAtNanos >= intervalNanos) {
            readAtNanos = now;
            try {
                token = read();
            } catch (SettingsException error) {
                LoggerFactory.getLogger(BearerToken.class).warn("The previous token stays in use: {}", error.getMessage());
            }
        }
        return token;
    }

    private String read() {
        String setting = Property.TOKEN_FILE.key() + "=" + file;
        try {
            String text = COMMENT.matcher(TextFile.read(Property.TOKEN_FILE, file)).replaceAll("").trim();
            if (!TOKEN.matcher(text).matches()) {
                throw new SettingsException(setting + " must hold one token of 16 to 1024 letters, digits or ._~+/- without quotes");
            }
            return text;
        } catch (IOException error) {
            throw new SettingsException(setting + " cannot be read (" + error + "); specify a readable file");
        }
    }
}

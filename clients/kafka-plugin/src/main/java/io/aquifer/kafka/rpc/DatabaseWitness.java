package io.aquifer.kafka.rpc;

import io.aquifer.kafka.telemetry.LogThrottle;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.regex.Pattern;
import java.util.zip.CRC32;
import org.slf4j.LoggerFactory;

/**
 * Keeps the newest position of the metadata database in the broker's log directory and sends it with every call, so that the service
 * notices a database that went back. Thread-safe.
 */
final class DatabaseWitness implements ClientInterceptor {
    private static final Metadata.Key<String> POSITION = Metadata.Key.of("aquifer-database-position", Metadata.ASCII_STRING_MARSHALLER);
    private static final Pattern FORMAT = Pattern.compile("\\d{18}-[0-9a-f]{16}-[0-9a-f]{16}");
    private static final int LINE_BYTES = 62;
    private static final LogThrottle WARNINGS = new LogThrottle();

    private final Path file;
    private volatile String position;

    DatabaseWitness(Path logDir) {
        file = logDir.resolve("database-position");
        position = read(file);
    }

    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        return new SimpleForwardingClientCall<Q, R>(next.newCall(method, options)) {
            @Override
            public void start(ClientCall.Listener<R> listener, Metadata headers) {
                headers.discardAll(POSITION);
                if (!position.isEmpty()) {
                    headers.put(POSITION, position);
                }
                super.start(new SimpleForwardingClientCallListener<R>(listener) {
                    @Override
                    public void onClose(Status status, Metadata trailers) {
                        observe(trailers.get(POSITION));
                        super.onClose(status, trailers);
                    }
                }, headers);
            }
        };
    }

    /** Saves a newer position before the caller can act on its response. Positions sort as text. */
    private void observe(String seen) {
        if (seen == null || !FORMAT.matcher(seen).matches()) {
            return;
        }
        synchronized (this) {
            if (seen.compareTo(position) <= 0) {
                return;
            }
            position = seen;
            try {
                // In place: the line has a fixed length and fits one sector.
                Files.writeString(file, line(seen), StandardOpenOption.CREATE, StandardOpenOption.WRITE, StandardOpenOption.SYNC);
            } catch (IOException error) {
                if (WARNINGS.tryAcquire()) {
                    LoggerFactory.getLogger(DatabaseWitness.class).warn("The database position was not saved: {}", error.toString());
                }
            }
        }
    }

    /** Empty if the file is missing, unreadable or corrupt. */
    private static String read(Path file) {
        try (InputStream input = Files.newInputStream(file)) {
            String line = new String(input.readNBytes(LINE_BYTES), StandardCharsets.ISO_8859_1);
            String stored = line.split(" ", 2)[0];
            return FORMAT.matcher(stored).matches() && line.equals(line(stored)) ? stored : "";
        } catch (IOException error) {
            return "";
        }
    }

    private static String line(String position) {
        CRC32 checksum = new CRC32();
        checksum.update(position.getBytes(StandardCharsets.US_ASCII));
        return String.format("%s %08x", position, checksum.getValue()) + "\n";
    }
}

package io.aquifer.kafka.rpc;

import io.aquifer.kafka.config.HostPort;
import io.netty.util.NetUtil;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Stream;

/**
 * Watches what the kernel has yet to deliver to an address. It can hold megabytes of an upload, which gRPC already counts as sent.
 * Only Linux shows that; elsewhere no queue ever shrinks.
 */
final class SendQueues {
    private static final List<Path> TABLES = List.of(Path.of("/proc/net/tcp"), Path.of("/proc/net/tcp6"));
    private static final int LOCAL = 1;
    private static final int REMOTE = 2;
    private static final int QUEUES = 4;

    /** How the tables' remote addresses end. IPv4 is also the end of its mapped form, and of a name only the port is known. */
    private final String remote;
    private Map<String, Long> queuedBytes = Map.of();

    SendQueues(HostPort address) {
        InetAddress literal = NetUtil.createInetAddressFromIpAddressString(address.host());
        ByteBuffer words = ByteBuffer.wrap(literal == null ? new byte[0] : literal.getAddress()).order(ByteOrder.nativeOrder());
        StringBuilder text = new StringBuilder();
        while (words.hasRemaining()) {
            text.append(String.format(Locale.ROOT, "%08X", words.getInt()));
        }
        remote = text + String.format(Locale.ROOT, ":%04X", address.port());
    }

    /** Whether a queue is shorter than at the last call, but not empty. The kernel of a frozen peer takes small requests at once. */
    boolean hasShrunk() {
        Map<String, Long> before = queuedBytes;
        queuedBytes = new HashMap<>();
        TABLES.forEach(this::read);
        return queuedBytes.entrySet().stream()
                .anyMatch(each -> each.getValue() > 0 && each.getValue() < before.getOrDefault(each.getKey(), 0L));
    }

    private void read(Path table) {
        try (Stream<String> lines = Files.lines(table)) {
            lines.filter(line -> line.contains(remote)).map(line -> List.of(line.trim().split(" +")))
                    .filter(fields -> fields.get(REMOTE).endsWith(remote))
                    .forEach(fields -> queuedBytes.put(fields.get(LOCAL), Long.parseLong(fields.get(QUEUES).split(":")[0], 16)));
        } catch (IOException | UncheckedIOException error) {
            // This is not Linux, or it has no IPv6.
        }
    }
}

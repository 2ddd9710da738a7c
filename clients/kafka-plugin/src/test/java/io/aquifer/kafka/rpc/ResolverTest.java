package io.aquifer.kafka.rpc;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class ResolverTest {
    private volatile List<String> hosts = List.of("127.0.0.1", "127.0.0.2", "127.0.0.3", "::1");

    @Test
    void segmentsSpreadOverTheAddressesAndOnlyThoseOfARemovedOneMove() {
        Settings settings = Settings.parse(Role.STORAGE, Map.of(
                "aquifer.storage.endpoints", "localhost:1", "aquifer.connect.timeout.ms", "60000", "aquifer.dns.refresh.ms", "3600000"));
        try (Endpoints endpoints = Endpoints.open(settings, this::lookup)) {
            List<Endpoint> before = owners(endpoints);
            assertEquals(3, Set.copyOf(before).size());
            Endpoint removed = endpoints.all().get(2);
            assertEquals("localhost:1", removed.channel().authority());

            hosts = List.of("127.0.0.2", "127.0.0.1");
            endpoints.refresh();
            List<Endpoint> after = owners(endpoints);
            assertEquals(2, Set.copyOf(after).size());
            IntStream.range(0, before.size()).filter(at -> before.get(at) != removed).forEach(at -> assertSame(before.get(at), after.get(at)));

            hosts = List.of();
            endpoints.refresh();
            assertEquals(after, owners(endpoints));
            assertTrue(removed.connections().get(0).isShutdown());
        }
    }

    private static List<Endpoint> owners(Endpoints endpoints) {
        return IntStream.range(0, 100).mapToObj(number -> endpoints.order("segment-" + number).get(0)).toList();
    }

    private InetAddress[] lookup(String host) throws UnknownHostException {
        if (hosts.isEmpty()) {
            throw new UnknownHostException(host);
        }
        InetAddress[] found = new InetAddress[hosts.size()];
        for (int at = 0; at < found.length; at++) {
            found[at] = InetAddress.getByName(hosts.get(at));
        }
        return found;
    }
}

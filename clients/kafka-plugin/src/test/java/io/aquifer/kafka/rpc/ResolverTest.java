package io.aquifer.kafka.rpc;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.support.Eventually;
import io.aquifer.kafka.support.ScriptedStorage;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.HashMap;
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

    @Test
    void aNameIsFollowedWhenItAppearsAndWhenItsOnlyAddressChanges() throws Exception {
        hosts = List.of();
        try (ScriptedStorage service = new ScriptedStorage(new byte[0])) {
            String name = service.address().replace("127.0.0.1", "storage.invalid");
            Settings settings = Settings.parse(Role.STORAGE, Map.of("aquifer.storage.endpoints", name, "aquifer.dns.refresh.ms", "10"));
            try (Endpoints endpoints = Endpoints.open(settings, this::lookup)) {
                Endpoint unresolved = endpoints.choose(null);
                hosts = List.of("127.0.0.2");
                Eventually.eventually("the name has appeared", () -> endpoints.choose(null) != unresolved);
                endpoints.startProbing("");
                hosts = List.of("127.0.0.1");
                Eventually.eventually("the new address serves", () -> endpoints.choose(null).isServing());
                assertEquals(name, endpoints.choose(null).toString());
            }
        }
    }

    @Test
    void lookupsGetPastACacheAndNeverGoBackToAnOlderAnswer() throws Exception {
        Map<String, InetAddress[]> cache = new HashMap<>();
        FreshLookup fresh = new FreshLookup(host -> {
            cache.putIfAbsent(host, lookup(host));
            return cache.get(host).clone();
        });
        for (int round = 1; round <= 8; round++) {
            hosts = List.of("127.0.0." + round);
            assertEquals("127.0.0." + Math.min(round, 4), fresh.addresses("q-1.z")[0].getHostAddress());
        }
        assertEquals(Set.of("q-1.z", "Q-1.z", "q-1.Z", "Q-1.Z"), cache.keySet());
    }

    @Test
    void theCacheOfThisJvmKeepsAnAnswerForEachSpelling() throws Exception {
        Eventually.eventually("an answer is cached", () -> InetAddress.getByName("localhost") == InetAddress.getByName("localhost"));
        assertTrue(InetAddress.getByName("localhost") != InetAddress.getByName("Localhost"));
    }

    private static List<Endpoint> owners(Endpoints endpoints) {
        return IntStream.range(0, 100).mapToObj(number -> endpoints.choose("segment-" + number)).toList();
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

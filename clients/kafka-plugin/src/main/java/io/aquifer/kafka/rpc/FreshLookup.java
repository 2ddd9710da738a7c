package io.aquifer.kafka.rpc;

import io.netty.resolver.HostsFileEntriesResolver;
import io.netty.resolver.ResolvedAddressTypes;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Asks the system's resolver past the JVM's cache, which keeps an answer for 30 s and a failure for 10 s, and whose settings belong to
 * Kafka. That cache distinguishes upper and lower case and DNS does not (RFC 4343), so each lookup spells the name differently. Where
 * that fails, or a very short name runs out of spellings, answers are as old as the cache allows. Thread-safe.
 */
final class FreshLookup implements Resolver.Lookup {
    /** Bounds the entries that a name takes in the JVM's cache. */
    private static final int MAX_SPELLINGS = 256;

    private final Resolver.Lookup cached;
    private final Map<String, Name> names = new ConcurrentHashMap<>();

    FreshLookup(Resolver.Lookup cached) {
        this.cached = cached;
    }

    @Override
    public InetAddress[] addresses(String host) throws UnknownHostException {
        // musl matches the hosts file by case, so another spelling would bypass the entry.
        if (HostsFileEntriesResolver.DEFAULT.address(host, ResolvedAddressTypes.IPV4_PREFERRED) != null) {
            return cached.addresses(host);
        }
        return names.computeIfAbsent(host, Name::new).lookUp();
    }

    private final class Name {
        private final String host;
        private final Map<String, InetAddress> firstBySpelling = new HashMap<>();
        private InetAddress[] newest;
        private int turn;

        Name(String host) {
            this.host = host;
        }

        synchronized InetAddress[] lookUp() throws UnknownHostException {
            try {
                return lookUp(nextSpelling());
            } catch (UnknownHostException error) {
                return lookUp(host);
            }
        }

        private InetAddress[] lookUp(String spelling) throws UnknownHostException {
            InetAddress[] found = cached.addresses(spelling);
            // The cache returns the same objects again. Such an answer must not replace a later one.
            if (firstBySpelling.put(spelling, found[0]) != found[0]) {
                newest = found;
            }
            return newest;
        }

        /** Changes the case of the letters that the bits of a counter select. */
        private String nextSpelling() {
            StringBuilder spelling = new StringBuilder();
            int bits = turn;
            turn = (turn + 1) % MAX_SPELLINGS;
            for (char character : host.toCharArray()) {
                char other = Character.isUpperCase(character) ? Character.toLowerCase(character) : Character.toUpperCase(character);
                spelling.append((bits & 1) == 1 ? other : character);
                bits >>= other == character ? 0 : 1;
            }
            return spelling.toString();
        }
    }
}

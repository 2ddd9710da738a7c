package io.aquifer.kafka.rpc;

import aquifer.common.v1.Health.UnreachablePeer;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.ManagedChannel;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * The replicas of one service, ordered by their {@link Health.Rank}: the working ones of the broker's zone come first.
 *
 * <p>Calls with an affinity see those of one rank in the order of a rendezvous hash, so that one segment is read from one replica's
 * cache, and only the segments of a replica that is gone move. Calls without one use round robin.
 */
public final class Endpoints implements AutoCloseable {
    private static final long REPORTED_AFTER_NANOS = TimeUnit.SECONDS.toNanos(5);
    /** Half of what a report may hold, since it covers two services. */
    private static final int MAX_REPORTED = 32;

    private final Resolver resolver;
    private final TlsFiles tlsFiles;
    private final Settings settings;
    private final AtomicInteger next = new AtomicInteger();
    private volatile String zone = "";

    private Endpoints(Resolver resolver, TlsFiles tlsFiles, Settings settings) {
        this.resolver = resolver;
        this.tlsFiles = tlsFiles;
        this.settings = settings;
    }

    /**
     * The endpoints of settings; nothing is connected before {@link #startProbing} or the first call.
     *
     * @throws SettingsException the files of {@code aquifer.tls} cannot be read or do not match.
     */
    public static Endpoints open(Settings settings) {
        return open(settings, new FreshLookup(InetAddress::getAllByName));
    }

    static Endpoints open(Settings settings, Resolver.Lookup lookup) {
        LibraryLogs.limit();
        TlsFiles tlsFiles = settings.tls() ? new TlsFiles(settings) : null;
        ChannelFactory factory = new ChannelFactory(settings);
        Resolver resolver = new Resolver(settings.endpoints(), lookup, route -> new Endpoint(
                route.shown(),
                new RenewedChannel(route.dialed(), tlsFiles,
                        (material, onData) -> factory.open(route.dialed(), route.target(), material, onData)),
                new Health(settings.duration(Property.ENDPOINT_DOWN_MS))));
        resolver.start(settings.duration(Property.DNS_REFRESH_MS), settings.duration(Property.CONNECT_TIMEOUT_MS));
        return new Endpoints(resolver, tlsFiles, settings);
    }

    /** Connects to every replica and probes it from now on. Those of a zone are preferred, unless it is empty. Call it once. */
    public void startProbing(String ownZone) {
        zone = ownZone;
        resolver.forEachEndpoint(endpoint -> endpoint.startProbing(settings.duration(Property.CONNECT_TIMEOUT_MS),
                nanos -> all().stream().anyMatch(other -> other.health().hasServedSince(nanos)),
                () -> all().stream().anyMatch(other -> other != endpoint && other.health().hasStalled(System.nanoTime()))));
    }

    /** The preferred zone; empty if there is none. */
    public String zone() {
        return zone;
    }

    /** The replicas that have answered no probe for five seconds. */
    public List<UnreachablePeer> unreachable() {
        long sinceNanos = System.nanoTime() - REPORTED_AFTER_NANOS;
        String service = settings.role().name().toLowerCase(Locale.ROOT);
        return all().stream()
                .flatMap(endpoint -> endpoint.health().unreachableSince(sinceNanos).stream().map(cause ->
                        UnreachablePeer.newBuilder().setService(service).setAddress(endpoint.toString()).setCause(cause).build()))
                .limit(MAX_REPORTED).toList();
    }

    /** Looks the names up now. */
    void refresh() {
        resolver.refresh();
    }

    /** Registers the metrics of TLS file reloads and rejections. */
    public void showIn(Telemetry telemetry) {
        if (tlsFiles != null) {
            telemetry.gauge("TlsReads", "tls.reads", tlsFiles::reads);
            telemetry.gauge("TlsReadsRefused", "tls.reads.refused", tlsFiles::refusals);
        }
    }

    /** Every endpoint. */
    public List<Endpoint> all() {
        return resolver.current();
    }

    /**
     * The endpoint for a first attempt.
     *
     * @param affinity calls with the same one go to the same endpoint while it works; null: any.
     */
    public Endpoint choose(String affinity) {
        return choose(affinity, List.of(), false);
    }

    /**
     * The endpoint that a call has tried least often, and among those the best. One whose probe has failed is chosen only if all have.
     *
     * @param mayFallBack whether to consider more than the best rank, such as other zones.
     */
    Endpoint choose(String affinity, List<Endpoint> tried, boolean mayFallBack) {
        Map<Endpoint, Health.Rank> ranks = new LinkedHashMap<>();
        all().forEach(each -> ranks.put(each, each.health().rank(zone)));
        Health.Rank best = Collections.min(ranks.values());
        ranks.values().removeIf(rank -> mayFallBack ? best.isServing() && !rank.isServing() : rank != best);
        Comparator<Endpoint> order = Comparator.<Endpoint>comparingInt(each -> Collections.frequency(tried, each)).thenComparing(ranks::get);
        Endpoint first = Collections.min(ranks.keySet(), order);
        List<Endpoint> equals = ranks.keySet().stream().filter(each -> order.compare(each, first) == 0).toList();
        return affinity == null
                ? equals.get(Math.floorMod(next.getAndIncrement(), equals.size()))
                : Collections.min(equals, Comparator.comparingLong(each -> weight(each.toString(), affinity)));
    }

    /** Closes all connections; calls in flight fail. Returns within a few seconds. */
    @Override
    public void close() {
        List<Endpoint> all = resolver.stop();
        all.forEach(Endpoint::shutdownNow);
        for (ManagedChannel connection : all.stream().flatMap(each -> each.connections().stream()).toList()) {
            try {
                connection.awaitTermination(2, TimeUnit.SECONDS);
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
                return;
            }
        }
    }

    private static long weight(String endpoint, String affinity) {
        try {
            byte[] text = (endpoint + "\0" + affinity).getBytes(StandardCharsets.UTF_8);
            return ByteBuffer.wrap(MessageDigest.getInstance("SHA-256").digest(text)).getLong();
        } catch (NoSuchAlgorithmException error) {
            throw new IllegalStateException("every Java has SHA-256", error);
        }
    }
}

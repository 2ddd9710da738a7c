package io.aquifer.kafka.rpc;

import io.aquifer.kafka.config.HostPort;
import io.grpc.ManagedChannel;
import io.netty.util.NetUtil;
import java.net.Inet4Address;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.BiFunction;
import java.util.stream.Stream;

/**
 * Makes each address of a DNS name an endpoint, and follows changes. A name with one address, or none yet, is left to gRPC. A failed
 * lookup keeps the last addresses. Thread-safe.
 */
final class Resolver {
    // Not slf4j: the check command runs this class outside a broker, which is what supplies slf4j.
    private static final System.Logger LOG = System.getLogger(Resolver.class.getName());

    /** Finds the addresses of a host. */
    @FunctionalInterface
    interface Lookup {
        InetAddress[] addresses(String host) throws UnknownHostException;
    }

    private final Lookup lookup;
    private final BiFunction<HostPort, HostPort, Endpoint> open;
    private final List<HostPort> names;
    private final Map<HostPort, List<Endpoint>> byTarget = new LinkedHashMap<>();
    private final Map<HostPort, List<HostPort>> resolved = new HashMap<>();
    private final List<Endpoint> retired = new ArrayList<>();
    private final ScheduledExecutorService scheduler = Executors.newSingleThreadScheduledExecutor(task -> {
        Thread thread = new Thread(task, "aquifer-dns");
        thread.setDaemon(true);
        return thread;
    });
    private volatile List<Endpoint> current;

    /** {@code open} takes the address to connect to and the configured target that it belongs to. */
    Resolver(List<HostPort> targets, Lookup lookup, BiFunction<HostPort, HostPort, Endpoint> open) {
        this.lookup = lookup;
        this.open = open;
        names = targets.stream().filter(each -> NetUtil.createByteArrayFromIpAddressString(each.host()) == null).toList();
        targets.forEach(each -> byTarget.put(each, List.of(open.apply(each, each))));
        publish();
    }

    /** Starts periodic lookups, and waits a limited time for the first. */
    void start(Duration interval, Duration wait) {
        if (names.isEmpty()) {
            return;
        }
        CountDownLatch first = new CountDownLatch(1);
        scheduler.scheduleWithFixedDelay(() -> {
            refresh();
            first.countDown();
        }, 0, interval.toMillis(), TimeUnit.MILLISECONDS);
        try {
            first.await(wait.toMillis(), TimeUnit.MILLISECONDS);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }

    List<Endpoint> current() {
        return current;
    }

    /** Stops the lookups, and returns every endpoint that may still be connected. */
    synchronized List<Endpoint> stop() {
        scheduler.shutdownNow();
        return Stream.concat(current.stream(), retired.stream()).toList();
    }

    void refresh() {
        drainRetired();
        for (HostPort name : names) {
            try {
                update(name, addresses(name));
            } catch (UnknownHostException | RuntimeException error) {
                LOG.log(System.Logger.Level.WARNING, "Cannot resolve {0}; keeping its last addresses: {1}", name, error.toString());
            }
        }
    }

    /** The addresses of one family, IPv4 first: a dual-stack replica must count once. */
    private List<HostPort> addresses(HostPort name) throws UnknownHostException {
        List<InetAddress> all = Arrays.asList(lookup.addresses(name.host()));
        List<InetAddress> v4 = all.stream().filter(Inet4Address.class::isInstance).toList();
        return (v4.isEmpty() ? all : v4).stream()
                .map(InetAddress::getHostAddress).distinct().sorted().map(host -> new HostPort(host, name.port())).toList();
    }

    private synchronized void update(HostPort name, List<HostPort> addresses) {
        List<HostPort> previous = resolved.put(name, addresses);
        if (scheduler.isShutdown() || addresses.equals(previous) || (previous == null && addresses.size() == 1)) {
            return;
        }
        Map<HostPort, Endpoint> old = new HashMap<>();
        byTarget.get(name).forEach(each -> old.put(each.address(), each));
        byTarget.put(name, addresses.size() == 1
                ? List.of(open.apply(name, name))
                : addresses.stream().map(each -> old.containsKey(each) ? old.remove(each) : open.apply(each, name)).toList());
        retired.addAll(old.values());
        publish();
        LOG.log(System.Logger.Level.DEBUG, "{0} resolves to {1}", name, addresses);
    }

    /** Runs one interval after an endpoint was removed, so that callers that had chosen it can start. Calls in flight finish. */
    private synchronized void drainRetired() {
        retired.forEach(Endpoint::shutdown);
        retired.removeIf(each -> each.connections().stream().allMatch(ManagedChannel::isTerminated));
    }

    private void publish() {
        current = byTarget.values().stream().flatMap(List::stream).toList();
    }
}

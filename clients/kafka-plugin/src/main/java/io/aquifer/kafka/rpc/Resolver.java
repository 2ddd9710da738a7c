package io.aquifer.kafka.rpc;

import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.config.HostPort;
import io.netty.util.NetUtil;
import java.net.Inet4Address;
import java.net.InetAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.URI;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * Makes each address of a DNS name an endpoint, and follows changes. A name without an address yet is left to gRPC, which may reach it
 * through a proxy. A failed lookup keeps the last addresses. Thread-safe.
 */
final class Resolver {
    // Not slf4j: the check command runs this class outside a broker, which is what supplies slf4j.
    private static final System.Logger LOG = System.getLogger(Resolver.class.getName());

    /** Finds the addresses of a host. */
    @FunctionalInterface
    interface Lookup {
        InetAddress[] addresses(String host) throws UnknownHostException;
    }

    /**
     * The way to one replica.
     *
     * @param target as configured.
     * @param shown the target if it has one replica, and otherwise the replica's address.
     * @param dialed what gRPC connects to.
     */
    record Route(HostPort target, HostPort shown, HostPort dialed) {
    }

    private final Lookup lookup;
    private final Function<Route, Endpoint> open;
    private final List<HostPort> names;
    private final Map<HostPort, List<Endpoint>> byTarget = new LinkedHashMap<>();
    private final Map<HostPort, List<HostPort>> resolved = new HashMap<>();
    private final Set<HostPort> failing = ConcurrentHashMap.newKeySet();
    private final Map<HostPort, List<Endpoint>> retired = new HashMap<>();
    private final ScheduledExecutorService scheduler;
    private Consumer<Endpoint> onOpened = endpoint -> { };
    private volatile List<Endpoint> current;

    Resolver(List<HostPort> targets, Lookup lookup, Function<Route, Endpoint> open) {
        this.lookup = lookup;
        this.open = open;
        names = targets.stream().filter(each -> NetUtil.createByteArrayFromIpAddressString(each.host()) == null).toList();
        names.forEach(name -> retired.put(name, new ArrayList<>()));
        // Each name has a thread, so that a lookup without an answer delays no other.
        scheduler = Executors.newScheduledThreadPool(names.size(), Worker.threads("aquifer-dns"));
        targets.forEach(each -> byTarget.put(each, List.of(open.apply(new Route(each, each, each)))));
        publish();
    }

    /** Starts periodic lookups, and waits a limited time for the first of each name. */
    void start(Duration interval, Duration wait) {
        CountDownLatch first = new CountDownLatch(names.size());
        for (HostPort name : names) {
            scheduler.execute(() -> {
                refresh(name);
                first.countDown();
                scheduler.scheduleWithFixedDelay(() -> refresh(name), interval.toMillis(), interval.toMillis(), TimeUnit.MILLISECONDS);
            });
        }
        try {
            first.await(wait.toMillis(), TimeUnit.MILLISECONDS);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }

    List<Endpoint> current() {
        return current;
    }

    /** Applies an action to every endpoint, now and whenever one is added. */
    synchronized void forEachEndpoint(Consumer<Endpoint> action) {
        onOpened = action;
        current.forEach(action);
    }

    /** Stops the lookups, and returns every endpoint that may still be connected. */
    synchronized List<Endpoint> stop() {
        scheduler.shutdownNow();
        return Stream.concat(current.stream(), retired.values().stream().flatMap(List::stream)).toList();
    }

    void refresh() {
        names.forEach(this::refresh);
    }

    private void refresh(HostPort name) {
        try {
            drainRetired(name);
            update(name, Arrays.asList(lookup.addresses(name.host())));
            failing.remove(name);
        } catch (UnknownHostException | RuntimeException error) {
            if (failing.add(name)) {
                LOG.log(System.Logger.Level.WARNING, "Cannot resolve {0}; keeping its last addresses: {1}", name, error.toString());
            }
        }
    }

    /** The addresses of one family, IPv4 first: a dual-stack replica must count once. */
    private static List<HostPort> replicas(HostPort name, List<InetAddress> all) {
        List<InetAddress> v4 = all.stream().filter(Inet4Address.class::isInstance).toList();
        return (v4.isEmpty() ? all : v4).stream()
                .map(InetAddress::getHostAddress).distinct().sorted().map(host -> new HostPort(host, name.port())).toList();
    }

    /**
     * The route to a name's only replica. gRPC gets the name if it must choose a proxy or an address family. That name has the spelling
     * of the lookup, for which the JVM has cached this answer.
     */
    private static Route soleRoute(HostPort name, List<InetAddress> all) {
        ProxySelector proxies = ProxySelector.getDefault();
        boolean isDirect = proxies == null || proxies.select(URI.create("https://" + name)).get(0).type() == Proxy.Type.DIRECT;
        String host = isDirect && all.size() == 1 ? all.get(0).getHostAddress() : all.get(0).getHostName();
        return new Route(name, name, new HostPort(host, name.port()));
    }

    private Endpoint opened(Route route) {
        Endpoint endpoint = open.apply(route);
        onOpened.accept(endpoint);
        return endpoint;
    }

    private synchronized void update(HostPort name, List<InetAddress> all) {
        List<HostPort> addresses = replicas(name, all);
        if (scheduler.isShutdown() || addresses.equals(resolved.get(name))) {
            return;
        }
        Map<HostPort, Endpoint> old = new HashMap<>();
        byTarget.get(name).forEach(each -> old.put(each.address(), each));
        byTarget.put(name, addresses.size() == 1
                ? List.of(opened(soleRoute(name, all)))
                : addresses.stream().map(each -> old.containsKey(each) ? old.remove(each) : opened(new Route(name, each, each))).toList());
        resolved.put(name, addresses);
        retired.get(name).addAll(old.values());
        publish();
        LOG.log(System.Logger.Level.DEBUG, "{0} resolves to {1}", name, addresses);
    }

    /** Runs one interval after an endpoint was removed, so that callers that had chosen it can start. It is probed until they finish. */
    private synchronized void drainRetired(HostPort name) {
        retired.get(name).removeIf(Endpoint::shutdownIfDrained);
    }

    private void publish() {
        current = byTarget.values().stream().flatMap(List::stream).toList();
    }
}

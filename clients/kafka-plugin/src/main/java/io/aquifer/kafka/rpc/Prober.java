package io.aquifer.kafka.rpc;

import io.aquifer.kafka.rpc.Health.Rank;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.function.BooleanSupplier;
import java.util.function.LongPredicate;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Probes one replica on the connection that its calls use. It ends the calls on a silent or troubled replica, but only once another
 * replica or a new connection works.
 *
 * <p>gRPC's keepalive cannot do this, since it pings at most every ten seconds and also ends calls that have nowhere else to go. Its
 * health watch does not notice silence.
 */
final class Prober implements Callable<Duration> {
    private static final Logger LOG = LoggerFactory.getLogger(Prober.class);
    private static final Duration INTERVAL = Duration.ofSeconds(1);
    /** Waits are counted in ticks and not read from the clock, so that a pause of this JVM costs the replica only one. */
    private static final long TICK_MS = 100;
    private static final int ANSWER_TICKS = 20;
    /** A replica that was only busy answers on both connections within this time of each other. */
    private static final int LATE_ANSWER_TICKS = 10;
    private static final int REPEAT_TICKS = 10;
    private static final int QUEUE_TICKS = 2;
    private static final String STORE_WRITES = "object store writes";

    private final String name;
    private final RenewedChannel channel;
    private final Health health;
    private final long connectTicks;
    private final LongPredicate hasAnyServedSince;
    private final BooleanSupplier hasAnotherStalled;
    /** Another replica must have served after this time to be a better place for this one's calls. */
    private long suspectedNanos;

    Prober(String name, RenewedChannel channel, Health health, Duration connectTimeout, LongPredicate hasAnyServedSince,
            BooleanSupplier hasAnotherStalled) {
        this.name = name;
        this.channel = channel;
        this.health = health;
        this.connectTicks = connectTimeout.toMillis() / TICK_MS;
        this.hasAnyServedSince = hasAnyServedSince;
        this.hasAnotherStalled = hasAnotherStalled;
    }

    /** Probes once, and returns the pause before the next time. */
    @Override
    public Duration call() throws InterruptedException {
        try (HealthCheck check = channel.check()) {
            suspectedNanos = check.sentNanos();
            awaitWhileCallsProgress(check, ANSWER_TICKS);
            if (!check.isAnswered()) {
                failed(Rank.UNREACHABLE, check.failure());
                if (check.isUnresolved()) {
                    // gRPC would log a warning for each new channel. The resolver replaces the endpoint when the name appears.
                    channel.reconnect();
                } else {
                    tryNewConnection(check);
                }
            }
            if (check.isAnswered()) {
                answered(check);
            }
        }
        return INTERVAL;
    }

    /**
     * Waits for the answer. On a slow link it queues behind the data of calls, so their progress starts the wait again.
     *
     * <p>Meanwhile it repeats the check. A server that hears nothing sends a ping, which would time out behind its own data.
     */
    private void awaitWhileCallsProgress(HealthCheck check, int ticks) throws InterruptedException {
        long progress = channel.progress();
        SendQueues queues = channel.sendQueues();
        List<HealthCheck> repeats = new ArrayList<>();
        try {
            for (int tick = 1, quiet = 0, repeated = 0; quiet < ticks && !check.await(TICK_MS); tick++, quiet++) {
                boolean isSending = tick % QUEUE_TICKS == 0 && channel.isUploading() && queues.hasShrunk();
                if (isSending || progress != channel.progress()) {
                    progress = channel.progress();
                    suspectedNanos = System.nanoTime();
                    quiet = 0;
                    if (tick - repeated >= REPEAT_TICKS) {
                        repeats.add(channel.check());
                        repeated = tick;
                    }
                }
            }
        } finally {
            // The services answer some cancellations with a ping.
            if (!check.isDone()) {
                repeats.forEach(HealthCheck::close);
            }
        }
    }

    /** Replaces the connection if a new one works and it still does not, as when a firewall has forgotten it. */
    private void tryNewConnection(HealthCheck unanswered) throws InterruptedException {
        try (RenewedChannel.Spare spare = channel.spare(); HealthCheck check = spare.check()) {
            long ticks = connectTicks + ANSWER_TICKS;
            do {
                if (unanswered.isSilent() && hasAnyServedSince.test(suspectedNanos)) {
                    channel.abortCalls(name + " is silent");
                }
            } while (!check.await(TICK_MS) && !unanswered.isAnswered() && --ticks > 0);
            if (!check.isAnswered()) {
                return;
            }
            awaitWhileCallsProgress(unanswered, LATE_ANSWER_TICKS);
            if (!unanswered.isAnswered()) {
                answered(check);
                if (!unanswered.isDone()) {
                    channel.abortCalls("the connection to " + name + " is silent");
                }
                spare.adopt();
            }
        }
    }

    private void answered(HealthCheck check) {
        if (!check.trouble().isEmpty()) {
            failed(Rank.NOT_SERVING, "it cannot use its " + check.trouble());
            if (check.trouble().equals(STORE_WRITES)) {
                health.stalled(System.nanoTime());
                if (hasAnotherStalled.getAsBoolean()) {
                    // The store is slow, and an idle replica only seems better.
                    return;
                }
            }
            if (hasAnyServedSince.test(check.sentNanos() - INTERVAL.toNanos())) {
                channel.abortCalls(name + " cannot use its " + check.trouble());
            }
        } else if (!check.isServing()) {
            failed(Rank.NOT_SERVING, "it is not serving");
        } else if (health.served(check.zone(), check.sentNanos())) {
            LOG.info("The replica {} works again", name);
        }
    }

    private void failed(Rank rank, String cause) {
        if (health.failed(rank, cause, System.nanoTime())) {
            LOG.info("The replica {} is avoided while another one works: {}", name, cause);
        }
    }
}

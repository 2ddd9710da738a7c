package io.aquifer.kafka.rpc;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.aquifer.kafka.rpc.Health.Rank;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class HealthTest {
    private static final long SECOND = Duration.ofSeconds(1).toNanos();

    private final Health health = new Health(Duration.ofSeconds(1));
    private long nowNanos;

    @Test
    void relapsesDoubleTheAvoidanceUntilTheReplicaHasBeenSteady() {
        health.served("a", nowNanos);
        assertEquals(List.of(1, 2, 4, 8, 16, 32, 32), Stream.generate(this::secondsAvoidedAfterAFailure).limit(7).toList());
        nowNanos += 60 * SECOND;
        assertEquals(1, secondsAvoidedAfterAFailure());
    }

    @Test
    void anOutageKeepsItsFirstCauseAndEndsWithAnyAnswer() {
        health.failed(Rank.UNREACHABLE, "first", SECOND);
        health.callFailed(2 * SECOND);
        health.failed(Rank.UNREACHABLE, "second", 3 * SECOND);
        assertEquals(Optional.empty(), health.unreachableSince(0));
        assertEquals(Optional.of("first"), health.unreachableSince(SECOND));
        health.failed(Rank.NOT_SERVING, "draining", 4 * SECOND);
        assertEquals(Optional.empty(), health.unreachableSince(9 * SECOND));
    }

    @Test
    void twoUnknownZonesAreNotTheSameZone() {
        health.served("", nowNanos);
        assertEquals(Rank.WORKING, health.rank(""));
    }

    private int secondsAvoidedAfterAFailure() {
        health.callFailed(nowNanos);
        int seconds = 0;
        for (; health.rank("a") != Rank.OWN_ZONE; seconds++) {
            nowNanos += SECOND;
            health.served("a", nowNanos);
        }
        return seconds;
    }
}

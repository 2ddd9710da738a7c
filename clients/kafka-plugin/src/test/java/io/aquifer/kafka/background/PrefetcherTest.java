package io.aquifer.kafka.background;

import static io.aquifer.kafka.support.Eventually.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.errors.ReplicaNotAvailableException;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(120)
class PrefetcherTest {
    private static final Duration FOR_EVER = Duration.ofDays(1);

    private final Prefetcher prefetcher = new Prefetcher();
    private final CountDownLatch answer = new CountDownLatch(1);
    private final AtomicInteger calls = new AtomicInteger();
    private final Callable<String> held = () -> {
        calls.incrementAndGet();
        answer.await();
        return "late";
    };

    @AfterEach
    void close() {
        prefetcher.close();
    }

    @Test
    void aRetryFindsTheResultOfTheSameCall() throws Exception {
        assertThrows(ReplicaNotAvailableException.class, () -> prefetcher.get("a", Duration.ofMillis(1), held));
        answer.countDown();
        eventually("the result", () -> {
            try {
                return prefetcher.get("a", FOR_EVER, held).equals("late");
            } catch (ReplicaNotAvailableException error) {
                return false;
            }
        });
        assertEquals(1, calls.get());
        assertEquals("next", prefetcher.get("b", FOR_EVER, () -> "next"));
    }

    @Test
    void nobodyWaitsBehindASlowCall() {
        assertThrows(ReplicaNotAvailableException.class, () -> prefetcher.get("first", Duration.ofMillis(1), held));
        for (int each = 0; each < 1_000; each++) {
            int key = each;
            assertThrows(ReplicaNotAvailableException.class, () -> prefetcher.get(key, FOR_EVER, held));
        }
    }

    @Test
    void nobodyWaitsAfterAFailureAndItsCauseIsNamed() {
        assertThrows(RemoteStorageException.class, () -> prefetcher.get("a", FOR_EVER, () -> {
            throw new RemoteStorageException("refused");
        }));
        assertTrue(assertThrows(ReplicaNotAvailableException.class, () -> prefetcher.get("b", FOR_EVER, held)).getMessage().contains("refused"));
    }

    @Test
    void whatDoesNotExistIsAnAnswer() throws Exception {
        assertThrows(RemoteResourceNotFoundException.class, () -> prefetcher.get("a", FOR_EVER, () -> {
            throw new RemoteResourceNotFoundException("none");
        }));
        assertEquals("next", prefetcher.get("b", FOR_EVER, () -> "next"));
    }
}

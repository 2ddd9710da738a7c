package io.aquifer.kafka.rpc;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Waits that go on after an interrupt. */
class InterruptGraceTest {
    private static final long HOUR_NANOS = TimeUnit.HOURS.toNanos(1);

    @AfterEach
    void clearFlag() {
        Thread.interrupted();
    }

    @Test
    void anInterruptShortensTheWaitAndIsConsumed() throws Exception {
        List<Long> waits = new ArrayList<>();
        InterruptGrace.Wait<String, RuntimeException> wait = nanos -> {
            waits.add(nanos);
            Thread.sleep(1);
            return "result";
        };
        Thread.currentThread().interrupt();
        assertEquals("result", InterruptGrace.await(HOUR_NANOS, wait));
        assertEquals(List.of(HOUR_NANOS, TimeUnit.SECONDS.toNanos(5)), waits);
        assertFalse(Thread.currentThread().isInterrupted());
    }

    @Test
    void aTimeoutAfterAnInterruptIsReportedAsTheInterrupt() {
        InterruptGrace.Wait<String, RuntimeException> wait = nanos -> {
            Thread.sleep(1);
            throw new TimeoutException();
        };
        assertThrows(TimeoutException.class, () -> InterruptGrace.await(HOUR_NANOS, wait));
        Thread.currentThread().interrupt();
        assertThrows(InterruptedException.class, () -> InterruptGrace.await(HOUR_NANOS, wait));
    }
}

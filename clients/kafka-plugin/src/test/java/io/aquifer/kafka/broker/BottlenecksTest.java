package io.aquifer.kafka.broker;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.apache.kafka.common.Uuid;
import org.junit.jupiter.api.Test;

/** The tests with real brokers have Kafka's own metrics. */
class BottlenecksTest {
    private long nanos;
    private final Bottlenecks bottlenecks = new Bottlenecks(() -> nanos);

    @Test
    void aLimitIsNamedAfterManyEventsAndForFiveMinutes() {
        for (int minute = 0; minute < 20; minute++) {
            bottlenecks.droppedStream();
            nanos += TimeUnit.MINUTES.toNanos(1);
        }
        assertEquals(List.of(), bottlenecks.measure());
        for (int event = 0; event < 20; event++) {
            bottlenecks.droppedStream();
        }
        nanos += TimeUnit.MINUTES.toNanos(4);
        assertEquals(List.of(Bottlenecks.KEPT_STREAMS), bottlenecks.measure());
        nanos += TimeUnit.MINUTES.toNanos(2);
        assertEquals(List.of(), bottlenecks.measure());
    }

    @Test
    void onlyIndexesThatAreLoadedAgainCountAgainstTheCache() {
        List<Uuid> segments = Stream.generate(Uuid::randomUuid).limit(100).toList();
        segments.forEach(bottlenecks::loadedIndexes);
        assertEquals(List.of(), bottlenecks.measure());
        segments.forEach(bottlenecks::loadedIndexes);
        assertEquals(List.of(Bottlenecks.INDEX_CACHE), bottlenecks.measure());
    }
}

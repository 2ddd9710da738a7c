package io.aquifer.kafka.telemetry;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import io.opentelemetry.sdk.trace.export.SpanExporter;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.junit.jupiter.api.Test;

class SegmentReadsTest {
    private static final TopicIdPartition PARTITION = new TopicIdPartition(Uuid.randomUuid(), 3, "orders");

    // Without a processor, no span records.
    private final Tracer tracer = SdkTracerProvider.builder()
            .addSpanProcessor(SimpleSpanProcessor.create(SpanExporter.composite()))
            .build()
            .get("test");
    private final List<Runnable> timers = new ArrayList<>();
    private final SegmentReads reads = new SegmentReads(timers::add);
    private final RemoteLogSegmentMetadata segment = segment();

    @Test
    void indexesAndTheFetchAfterThemShareAParentThatEndsWithTheFetch() {
        SegmentReads.Read read = readIndex(segment);
        assertSame(read, readIndex(segment));
        assertNotSame(read, readIndex(segment()));
        assertSame(read, reads.joinWithFetch(Subject.of(segment)).orElseThrow());
        timers.forEach(Runnable::run);
        assertTrue(read.span.isRecording());
        read.leave();
        assertFalse(read.span.isRecording());
        assertTrue(reads.joinWithFetch(Subject.of(segment)).isEmpty());
    }

    @Test
    void aParentWithoutAFetchEndsOnceItIsIdle() {
        SegmentReads.Read read = readIndex(segment);
        readIndex(segment);
        timers.get(0).run();
        assertTrue(read.span.isRecording());
        timers.get(1).run();
        assertFalse(read.span.isRecording());
        assertTrue(reads.joinWithFetch(Subject.of(segment)).isEmpty());
    }

    @Test
    void closingEndsAParentThatWaits() {
        SegmentReads.Read read = readIndex(segment);
        reads.endAll();
        assertFalse(read.span.isRecording());
    }

    @Test
    void aSegmentHasTheAttributesOfTheServicesSpans() {
        Map<String, Object> attributes = Subject.of(segment).attributes().asMap().entrySet().stream()
                .collect(Collectors.toMap(entry -> entry.getKey().getKey(), Map.Entry::getValue));
        assertEquals(Map.of(
                "aquifer.topic", "orders",
                "aquifer.topic_id", PARTITION.topicId().toString(),
                "aquifer.partition", 3L,
                "aquifer.segment_id", segment.remoteLogSegmentId().id().toString(),
                "aquifer.start_offset", 10L,
                "aquifer.end_offset", 19L), attributes);
    }

    private SegmentReads.Read readIndex(RemoteLogSegmentMetadata of) {
        SegmentReads.Read read = reads.joinWithIndex(Subject.of(of), () -> tracer.spanBuilder("read").startSpan());
        read.leave();
        return read;
    }

    private static RemoteLogSegmentMetadata segment() {
        return new RemoteLogSegmentMetadata(RemoteLogSegmentId.generateNew(PARTITION), 10, 19, 0, 1, 0, 100, Map.of(0, 10L));
    }
}

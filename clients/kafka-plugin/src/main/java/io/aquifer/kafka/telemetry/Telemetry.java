package io.aquifer.kafka.telemetry;

import io.aquifer.kafka.config.Settings;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.common.Attributes;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanBuilder;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.context.Context;
import io.opentelemetry.sdk.OpenTelemetrySdk;
import io.opentelemetry.sdk.trace.IdGenerator;
import java.time.Duration;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;

/** Traces and metrics of one manager: JMX always, OTLP when an endpoint is configured. */
public final class Telemetry implements AutoCloseable {
    private static final String SCOPE = "aquifer-kafka-plugin";
    private static final long FLUSH_S = 3;
    private static final Duration FETCH_AFTER_INDEXES = Duration.ofSeconds(5);
    private static final Runnable NOTHING = () -> { };

    private final OpenTelemetry openTelemetry;
    private final Tracer tracer;
    private final Map<String, OperationMetrics> operations = new ConcurrentHashMap<>();
    private final Map<String, LongSupplier> gauges = new ConcurrentHashMap<>();
    private final SegmentReads reads = new SegmentReads(FETCH_AFTER_INDEXES);
    private final String brokerId;
    private final JmxBean jmx;

    /** Creates telemetry from the settings; it connects on the first export. */
    public Telemetry(Settings settings, String managerName) {
        this(settings, managerName, null);
    }

    /** The same, with an object for {@link JmxBean#shared}. */
    public Telemetry(Settings settings, String managerName, Object shared) {
        openTelemetry = SdkFactory.create(settings, SCOPE);
        tracer = openTelemetry.getTracer(SCOPE);
        openTelemetry.getMeter(SCOPE).gaugeBuilder("aquifer.process.up").setUnit("1")
                .setDescription("Always 1: the sign of life of every process, and of the Kafka plugin.")
                .ofLongs().buildWithCallback(measurement -> measurement.record(1));
        brokerId = settings.brokerId();
        jmx = JmxBean.register(managerName, settings.brokerId(), this::snapshot, shared);
    }

    /** Begins an operation in a trace of its own. */
    public Operation begin(String name, Subject subject) {
        return new Operation(metrics(name), span(name, subject).startSpan(), NOTHING);
    }

    /** Begins an operation whose subject has no attributes to search by. */
    public Operation begin(String name, String subject) {
        return begin(name, new Subject(subject, Attributes.empty()));
    }

    /** Begins the read of an index, in one trace with the segment's other indexes and the fetch that follows them. */
    public Operation beginIndexRead(Subject segment) {
        SegmentReads.Read read = reads.joinWithIndex(segment, () -> span("read", segment).setSpanKind(SpanKind.INTERNAL).startSpan());
        return within(read, "fetchIndex", segment);
    }

    /** Begins a fetch, in the trace of the segment's indexes if they were just read. */
    public Operation beginFetch(Subject segment) {
        return reads.joinWithFetch(segment).map(read -> within(read, "fetch", segment)).orElseGet(() -> begin("fetch", segment));
    }

    /** Begins an operation that an idle broker repeats. It is counted, but neither the plugin nor the service traces it. */
    public Operation routine(String name) {
        IdGenerator ids = IdGenerator.random();
        SpanContext unsampled = SpanContext.create(ids.generateTraceId(), ids.generateSpanId(), TraceFlags.getDefault(), TraceState.getDefault());
        return new Operation(metrics(name), Span.wrap(unsampled), NOTHING);
    }

    /** Registers a gauge in JMX and, when configured, over OTLP as {@code aquifer.kafka.<name>}. */
    public void gauge(String jmxName, String name, LongSupplier value) {
        gauges.put(jmxName, value);
        openTelemetry.getMeter(SCOPE).gaugeBuilder("aquifer.kafka." + name).ofLongs()
                .buildWithCallback(measurement -> measurement.record(value.getAsLong()));
    }

    /** Flushes pending data, for a few seconds at most. */
    @Override
    public void close() {
        jmx.close();
        reads.endAll();
        if (openTelemetry instanceof OpenTelemetrySdk sdk) {
            sdk.shutdown().join(FLUSH_S, TimeUnit.SECONDS);
        }
    }

    private Operation within(SegmentReads.Read read, String name, Subject segment) {
        return new Operation(metrics(name), span(name, segment).setParent(Context.root().with(read.span)).startSpan(), read::leave);
    }

    private SpanBuilder span(String name, Subject subject) {
        return tracer.spanBuilder("kafka-plugin/" + name)
                .setSpanKind(SpanKind.CLIENT)
                .setAttribute("aquifer.broker", brokerId)
                .setAttribute("aquifer.subject", subject.text())
                .setAllAttributes(subject.attributes());
    }

    private OperationMetrics metrics(String name) {
        return operations.computeIfAbsent(name, key -> new OperationMetrics(key, openTelemetry.getMeter(SCOPE)));
    }

    private Map<String, Long> snapshot() {
        Map<String, Long> all = new TreeMap<>();
        operations.forEach((name, metrics) -> metrics.snapshot().forEach((count, value) -> all.put(name + count, value)));
        gauges.forEach((name, value) -> all.put(name, value.getAsLong()));
        return all;
    }
}

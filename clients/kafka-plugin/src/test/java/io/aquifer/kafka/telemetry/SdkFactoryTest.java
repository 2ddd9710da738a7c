package io.aquifer.kafka.telemetry;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.opentelemetry.sdk.autoconfigure.spi.internal.DefaultConfigProperties;
import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.Test;

class SdkFactoryTest {
    @Test
    void aStandardEndpointEnablesOnlyItsSignal() {
        Map<String, String> found = overrides(Map.of(), Map.of(
                "otel.exporter.otlp.traces.endpoint", "http://127.0.0.1:1", "otel.resource.attributes", "service.name=east"));
        assertEquals("otlp", found.get("otel.traces.exporter"));
        assertEquals("none", found.get("otel.metrics.exporter"));
        assertFalse(found.containsKey("otel.traces.sampler"));
        assertEquals("east", DefaultConfigProperties.createFromMap(found).getMap("otel.resource.attributes").get("service.name"));
    }

    @Test
    void ourPropertiesTakePrecedence() {
        Map<String, String> found = overrides(
                Map.of("aquifer.telemetry.endpoint", "http://127.0.0.1:2", "aquifer.telemetry.sample.ratio", "1"),
                Map.of("otel.exporter.otlp.traces.endpoint", "http://127.0.0.1:1", "otel.traces.sampler", "always_off"));
        assertEquals("http://127.0.0.1:2", found.get("otel.exporter.otlp.traces.endpoint"));
        assertEquals("parentbased_traceidratio", found.get("otel.traces.sampler"));
    }

    private static Map<String, String> overrides(Map<String, String> own, Map<String, String> standard) {
        Map<String, String> all = new HashMap<>(own);
        all.put("aquifer.storage.endpoints", "127.0.0.1:1");
        return SdkFactory.overrides(Settings.parse(Role.STORAGE, all), "plugin", DefaultConfigProperties.createFromMap(standard));
    }
}

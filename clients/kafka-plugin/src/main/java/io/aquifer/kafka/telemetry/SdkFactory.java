package io.aquifer.kafka.telemetry;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.sdk.autoconfigure.AutoConfiguredOpenTelemetrySdk;
import io.opentelemetry.sdk.autoconfigure.spi.ConfigProperties;
import io.opentelemetry.sdk.autoconfigure.spi.ConfigurationException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Builds the OpenTelemetry SDK. An {@code aquifer.telemetry} property wins over an {@code OTEL_*} variable, and that over a default. */
final class SdkFactory {
    private static final Logger LOG = LoggerFactory.getLogger(SdkFactory.class);
    private static final String OTLP = "otel.exporter.otlp.";

    private SdkFactory() {
    }

    static OpenTelemetry create(Settings settings, String serviceName) {
        if (!settings.isSet(Property.TELEMETRY_ENDPOINT)
                && System.getenv().keySet().stream().noneMatch(each -> each.startsWith("OTEL_"))
                && System.getProperties().stringPropertyNames().stream().noneMatch(each -> each.startsWith("otel."))) {
            return OpenTelemetry.noop();
        }
        try {
            return AutoConfiguredOpenTelemetrySdk.builder()
                    .disableShutdownHook()
                    .addPropertiesSupplier(() -> Map.of(
                            OTLP + "protocol", "grpc",
                            OTLP + "timeout", "3000",
                            "otel.bsp.schedule.delay", "1000",
                            "otel.metric.export.interval", settings.text(Property.TELEMETRY_INTERVAL_MS).orElseThrow()))
                    .addPropertiesCustomizer(given -> overrides(settings, serviceName, given))
                    .build()
                    .getOpenTelemetrySdk();
        } catch (ConfigurationException error) {
            // The variables may be meant for an agent in the same JVM, and must not stop the broker.
            LOG.warn("OTLP export is off because an OTEL_* variable is invalid: {}", error.getMessage());
            return OpenTelemetry.noop();
        }
    }

    static Map<String, String> overrides(Settings settings, String serviceName, ConfigProperties given) {
        Map<String, String> found = new HashMap<>(Map.of("otel.logs.exporter", "none", "otel.propagators", "tracecontext"));
        // Of two equal keys the later one counts.
        found.put("otel.resource.attributes", "service.name=" + serviceName + ",service.instance.id=broker-" + settings.brokerId()
                + "," + given.getString("otel.resource.attributes", ""));
        for (String signal : List.of("traces", "metrics")) {
            List<String> exporters = given.getList("otel." + signal + ".exporter");
            boolean hasEndpoint = !(given.getString(OTLP + "endpoint", "") + given.getString(OTLP + signal + ".endpoint", "")).isBlank();
            boolean wanted = settings.isSet(Property.TELEMETRY_ENDPOINT) || exporters.contains("otlp") || (exporters.isEmpty() && hasEndpoint);
            found.put("otel." + signal + ".exporter", wanted && !exporters.contains("none") ? "otlp" : "none");
            settings.text(Property.TELEMETRY_ENDPOINT).ifPresent(endpoint -> {
                found.put(OTLP + signal + ".endpoint", endpoint);
                found.put(OTLP + signal + ".protocol", "grpc");
            });
        }
        if (settings.isSet(Property.TELEMETRY_SAMPLE_RATIO)) {
            found.put("otel.traces.sampler", "parentbased_traceidratio");
            found.put("otel.traces.sampler.arg", Double.toString(settings.sampleRatio()));
        }
        if (settings.isSet(Property.TELEMETRY_INTERVAL_MS)) {
            found.put("otel.metric.export.interval", Integer.toString(settings.number(Property.TELEMETRY_INTERVAL_MS)));
        }
        return found;
    }
}

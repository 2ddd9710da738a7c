package io.aquifer.kafka.config;

import java.util.Arrays;
import java.util.Optional;

/**
 * Every property of the plugin: its name below {@code rsm.config.} or {@code rlmm.config.}, its default and what it means.
 *
 * <p>Names are the same for both managers; each reads those that concern it.
 */
public enum Property {
    STORAGE_ENDPOINTS("aquifer.storage.endpoints", null, "Storage services as host:port, separated by commas; required below `rsm.config.`."),
    METADATA_ENDPOINTS("aquifer.metadata.endpoints", null, "Metadata services as host:port, separated by commas; required below `rlmm.config.`."),
    ZONE("aquifer.zone", null, "The zone whose working replicas are preferred; unset: `broker.rack`; empty: none."),
    PREVIOUS_CLASS_NAME("aquifer.previous.class.name", null, "The RemoteStorageManager used before Aquifer; it keeps serving and deleting its segments. Its settings go below `aquifer.previous.config.`."),
    PREVIOUS_CLASS_PATH("aquifer.previous.class.path", null, "Class path of that manager, in the form of `remote.log.storage.manager.class.path`; unset: the broker's."),
    PREVIOUS_COPY("aquifer.previous.copy", "false", "Sends new copies to that manager, for a move to or from it. Aquifer still serves and deletes its own segments."),
    TLS_ENABLE("aquifer.tls.enable", "false", "Enables TLS. Setting any other `aquifer.tls` property also enables it."),
    TLS_CA_FILE("aquifer.tls.ca.file", null, "PEM file of trusted CA certificates; unset: the JVM's trust store."),
    TLS_CERTIFICATE_FILE("aquifer.tls.certificate.file", null, "PEM file of the broker's certificate chain, for mutual TLS."),
    TLS_KEY_FILE("aquifer.tls.key.file", null, "PEM file (PKCS#8) of the broker's private key; set it together with the certificate."),
    TLS_SERVER_NAME("aquifer.tls.server.name", null, "Name expected in the services' certificates; unset: the host of the endpoint."),
    TLS_RELOAD_MS("aquifer.tls.reload.ms", "5000", "Minimum interval between checks for changed TLS files."),
    TOKEN_FILE("aquifer.token.file", null, "File with the bearer token to send. Requires TLS, and is reloaded like the TLS files."),
    DEADLINE_MS("aquifer.deadline.ms", "30000", "Deadline of a unary call (metadata, deletion), including retries."),
    COPY_DEADLINE_MS("aquifer.copy.deadline.ms", "600000", "Deadline for copying one segment."),
    FETCH_DEADLINE_MS("aquifer.fetch.deadline.ms", "600000", "Deadline of one request for a segment or index, from opening to closing it."),
    STALL_MS("aquifer.stall.ms", "30000", "Inactivity timeout of an upload or download attempt."),
    MAX_ATTEMPTS("aquifer.max.attempts", "5", "Maximum attempts per call, including the first."),
    RETRY_BACKOFF_MS("aquifer.retry.backoff.ms", "50", "Initial retry backoff; doubles, with jitter. The service's `RetryInfo` takes precedence."),
    RETRY_BACKOFF_MAX_MS("aquifer.retry.backoff.max.ms", "2000", "Maximum retry backoff, unless the service requests a longer one."),
    CONNECT_TIMEOUT_MS("aquifer.connect.timeout.ms", "2000", "Connection timeout."),
    KEEPALIVE_MS("aquifer.keepalive.ms", "20000", "Idle time before a keepalive ping; the services reject less than 10000."),
    KEEPALIVE_TIMEOUT_MS("aquifer.keepalive.timeout.ms", "10000", "Time to wait for a ping response before closing the connection."),
    DNS_REFRESH_MS("aquifer.dns.refresh.ms", "2000", "Interval between lookups of a DNS name, each of whose addresses is an endpoint."),
    ENDPOINT_DOWN_MS("aquifer.endpoint.down.ms", "1000", "Minimum time for which a failed endpoint is avoided; relapses double it, up to five times."),
    FETCH_WINDOW_BYTES("aquifer.fetch.window.bytes", "1048576", "Flow-control window: maximum bytes in flight per stream."),
    FETCH_KEEP_MS("aquifer.fetch.keep.ms", "2000", "How long a partly read stream is kept for a fetch that continues at its position."),
    FETCH_KEEP_BYTES("aquifer.fetch.keep.bytes", null, "Memory for kept streams: 1.2 MiB for each cold partition, or up to five MiB while there is room to receive ahead. Unset: an eighth of the heap, up to 1 GiB; 0 keeps none."),
    VISIBLE_WAIT_MS("aquifer.metadata.visible.wait.ms", "120000", "Timeout for a metadata write to appear in this broker's cache."),
    READY_WAIT_MS("aquifer.metadata.ready.wait.ms", "2000", "Timeout of a query for a partition whose metadata is still loading."),
    WATCH_DEADLINE_MS("aquifer.metadata.watch.deadline.ms", "600000", "Interval at which the watch is renewed, without losing changes."),
    WATCH_BACKOFF_MAX_MS("aquifer.metadata.watch.backoff.max.ms", "2000", "Maximum backoff before a failed watch reconnects."),
    LOADS_AT_ONCE("aquifer.metadata.loads.at.once", "1000", "Maximum partitions that wait for the first part of their metadata at once."),
    WRITES_AT_ONCE("aquifer.metadata.writes.at.once", "16", "Maximum metadata writes in flight; further writes wait."),
    TELEMETRY_ENDPOINT("aquifer.telemetry.endpoint", null, "OTLP/gRPC collector as http://host:port; unset: the OTEL_* variables decide."),
    TELEMETRY_SAMPLE_RATIO("aquifer.telemetry.sample.ratio", "1.0", "Fraction of traces that are sampled."),
    TELEMETRY_INTERVAL_MS("aquifer.telemetry.interval.ms", "15000", "Interval between metric exports.");

    /** The prefix of every name. */
    public static final String PREFIX = "aquifer.";

    private final String key;
    private final String defaultText;
    private final String meaning;

    Property(String key, String defaultText, String meaning) {
        this.key = key;
        this.defaultText = defaultText;
        this.meaning = meaning;
    }

    /** The name without Kafka's prefix. */
    public String key() {
        return key;
    }

    /** The default as text; empty when there is none. */
    public Optional<String> defaultText() {
        return Optional.ofNullable(defaultText);
    }

    /** The property's description. */
    public String meaning() {
        return meaning;
    }

    /** The property of a name. */
    public static Optional<Property> of(String key) {
        return Arrays.stream(values()).filter(each -> each.key.equals(key)).findFirst();
    }
}

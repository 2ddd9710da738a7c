package io.aquifer.kafka.config;

import com.google.common.primitives.Ints;
import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** The checked properties of one manager. Immutable. */
public final class Settings {
    private static final String PREVIOUS_CONFIG = "aquifer.previous.config.";

    private final Role role;
    private final Map<Property, String> values;
    private final List<HostPort> endpoints;
    private final String brokerId;
    private final Optional<String> clusterId;
    private final Optional<Path> logDir;
    private final Map<String, Object> previousConfigs;

    private Settings(Role role, Map<Property, String> values, Map<String, ?> ofKafka, Map<String, Object> previousConfigs) {
        this.previousConfigs = Map.copyOf(previousConfigs);
        this.role = role;
        this.values = values;
        this.brokerId = Optional.ofNullable(ofKafka.get("broker.id")).map(Object::toString).orElse("unknown");
        this.clusterId = Optional.ofNullable(ofKafka.get("cluster.id")).map(Object::toString);
        this.logDir = Optional.ofNullable(ofKafka.get("log.dir")).map(each -> Path.of(each.toString()));
        String text = values.get(role.endpoints());
        if (text == null) {
            throw new SettingsException(role.endpoints().key() + " is missing; use host:port, or several separated by commas");
        }
        this.endpoints = HostPort.parseAll(role.endpoints(), text);
        checkAll();
    }

    /**
     * Reads what Kafka hands to {@code configure}. Names that do not begin with {@code aquifer.} are Kafka's own and are left alone.
     *
     * @throws SettingsException a name is unknown, the endpoints are missing, or a value is invalid.
     */
    public static Settings parse(Role role, Map<String, ?> configs) {
        Map<Property, String> values = new HashMap<>();
        Map<String, Object> previous = new HashMap<>();
        configs.forEach((key, value) -> {
            if (key.startsWith(PREVIOUS_CONFIG) && value != null) {
                previous.put(key.substring(PREVIOUS_CONFIG.length()), value);
            } else if (key.startsWith(Property.PREFIX) && value != null) {
                Property property = Property.of(key)
                        .orElseThrow(() -> new SettingsException(key + " is unknown; remove it or correct its name"));
                values.put(property, value.toString().strip());
            }
        });
        return new Settings(role, values, configs, previous);
    }

    /** The previous RemoteStorageManager's settings, without their prefix. */
    public Map<String, Object> previousConfigs() {
        return previousConfigs;
    }

    /** Which manager this is for. */
    public Role role() {
        return role;
    }

    /** The services to call. */
    public List<HostPort> endpoints() {
        return endpoints;
    }

    /** Kafka's broker id, for names of metrics and for traces. */
    public String brokerId() {
        return brokerId;
    }

    /** The same as a number; empty outside a broker. */
    public Optional<Integer> brokerNumber() {
        return Optional.ofNullable(Ints.tryParse(brokerId));
    }

    /** Kafka's cluster id, which it gives to the metadata manager. */
    public Optional<String> clusterId() {
        return clusterId;
    }

    /** The broker's first log directory, which Kafka gives to the metadata manager. */
    public Optional<Path> logDir() {
        return logDir;
    }

    /** The text of a property, or its default. */
    public Optional<String> text(Property property) {
        return Optional.ofNullable(values.get(property)).or(property::defaultText);
    }

    /** Whether a property was given explicitly. */
    public boolean isSet(Property property) {
        return values.containsKey(property);
    }

    /** A property in milliseconds. */
    public Duration duration(Property property) {
        return Duration.ofMillis(number(property));
    }

    /** A property that is a whole number above 0; {@code aquifer.fetch.keep.bytes} may be 0. */
    public int number(Property property) {
        String text = text(property).orElseThrow();
        int least = property == Property.FETCH_KEEP_BYTES ? 0 : 1;
        try {
            int number = Integer.parseInt(text);
            if (number >= least) {
                return number;
            }
        } catch (NumberFormatException error) {
            // Refused below.
        }
        throw new SettingsException(property.key() + "=" + text + ": use an integer from " + least + " to " + Integer.MAX_VALUE);
    }

    /** A property that is true or false. */
    public boolean flag(Property property) {
        String text = text(property).orElseThrow();
        if (!text.equals("true") && !text.equals("false")) {
            throw new SettingsException(property.key() + "=" + text + ": use true or false");
        }
        return text.equals("true");
    }

    /** The share of traces to record. */
    public double sampleRatio() {
        String text = text(Property.TELEMETRY_SAMPLE_RATIO).orElseThrow();
        try {
            double ratio = Double.parseDouble(text);
            if (ratio >= 0 && ratio <= 1) {
                return ratio;
            }
        } catch (NumberFormatException error) {
            // Refused below.
        }
        throw new SettingsException(Property.TELEMETRY_SAMPLE_RATIO.key() + "=" + text + ": use a number from 0 to 1");
    }

    /** A property that names a file. */
    public Optional<Path> file(Property property) {
        return text(property).map(Path::of);
    }

    /** Whether connections use TLS. */
    public boolean tls() {
        return flag(Property.TLS_ENABLE)
                || values.keySet().stream().anyMatch(each -> each != Property.TLS_ENABLE && each.key().startsWith("aquifer.tls."));
    }

    private void checkAll() {
        for (Property property : Property.values()) {
            if (property.defaultText().isPresent() && property.defaultText().get().chars().allMatch(Character::isDigit)) {
                number(property);
            }
        }
        if (isSet(Property.FETCH_KEEP_BYTES)) {
            number(Property.FETCH_KEEP_BYTES);
        }
        sampleRatio();
        checkTls();
        checkTelemetry();
        checkPrevious();
    }

    private void checkPrevious() {
        String key = Property.PREVIOUS_CLASS_NAME.key();
        boolean named = values.containsKey(Property.PREVIOUS_CLASS_NAME);
        boolean copies = flag(Property.PREVIOUS_COPY);
        if (!named && (copies || values.containsKey(Property.PREVIOUS_CLASS_PATH) || !previousConfigs.isEmpty())) {
            throw new SettingsException(key + " is missing; set it, or remove the other aquifer.previous properties");
        }
        if (named && role != Role.STORAGE) {
            throw new SettingsException(key + " applies to the storage manager only; move it below " + Role.STORAGE.defaultPrefix());
        }
    }

    private void checkTls() {
        flag(Property.TLS_ENABLE);
        if (isSet(Property.TOKEN_FILE) && !tls()) {
            throw new SettingsException(Property.TOKEN_FILE.key() + " requires TLS; also set " + Property.TLS_CA_FILE.key());
        }
        text(Property.TLS_SERVER_NAME).filter(each -> !HostPort.isHost(each)).ifPresent(each -> {
            throw new SettingsException(Property.TLS_SERVER_NAME.key() + "=" + each + ": use a host name that appears in the certificates");
        });
        for (Property property : List.of(Property.TLS_CA_FILE, Property.TLS_CERTIFICATE_FILE, Property.TLS_KEY_FILE)) {
            file(property).filter(path -> !Files.isReadable(path)).ifPresent(path -> {
                throw new SettingsException(property.key() + "=" + path + " cannot be read; specify a readable PEM file");
            });
        }
        if (file(Property.TLS_CERTIFICATE_FILE).isPresent() != file(Property.TLS_KEY_FILE).isPresent()) {
            throw new SettingsException(Property.TLS_CERTIFICATE_FILE.key() + " and " + Property.TLS_KEY_FILE.key()
                    + " must be set together");
        }
    }

    private void checkTelemetry() {
        text(Property.TELEMETRY_ENDPOINT).filter(each -> !isEndpointUrl(each)).ifPresent(each -> {
            throw new SettingsException(Property.TELEMETRY_ENDPOINT.key() + "=" + each + ": use http://host:port");
        });
    }

    private static boolean isEndpointUrl(String text) {
        try {
            URI uri = new URI(text);
            return text.matches("https?://[^/]+/?") && uri.getHost() != null && uri.getPort() != 0;
        } catch (URISyntaxException error) {
            return false;
        }
    }
}

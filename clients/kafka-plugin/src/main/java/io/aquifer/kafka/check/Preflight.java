package io.aquifer.kafka.check;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import java.io.IOException;
import java.io.StringReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Validates the properties of a broker or controller before it starts. Needs no Kafka classes. */
final class Preflight {
    private static final String SYSTEM_ENABLE = "remote.log.storage.system.enable";
    private static final String ROLES = "process.roles";
    private static final String CUSTOM_METADATA_MAX = "remote.log.metadata.custom.metadata.max.bytes";
    private static final int OUR_CUSTOM_METADATA_BYTES = 128;
    private static final Pattern MARK_BEFORE_PROPERTY = Pattern.compile("\\xEF\\xBB\\xBF[ \\t]*[^\\s#!]");
    private static final String KAFKAS_METADATA_MANAGER =
            "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager";
    private static final String FOLLOW_THE_MOVE = "follow \"Move to Aquifer\" in deploy/kafka/README.md";
    private static final List<String> MANAGER_KEYS =
            List.of("remote.log.storage.manager.class.name", "remote.log.metadata.manager.class.name");
    private static final String SAVE_AS = "; save the file as UTF-8 without a byte order mark";

    private final boolean online;
    private final Map<String, String> environment;

    /** Creates the checks, with or without contacting the services. */
    Preflight(boolean online) {
        this(online, System.getenv());
    }

    /** Creates the checks for a broker that has these environment variables. */
    Preflight(boolean online, Map<String, String> environment) {
        this.online = online;
        this.environment = environment;
    }

    List<Finding> check(Path file) {
        WrittenProperties properties = new WrittenProperties();
        try {
            // In Latin-1, as Kafka does.
            String text = Files.readString(file, StandardCharsets.ISO_8859_1);
            if (text.indexOf('\0') >= 0) {
                return List.of(Finding.problem(file + " is UTF-16 or binary, which Kafka cannot read" + SAVE_AS));
            }
            if (MARK_BEFORE_PROPERTY.matcher(text).lookingAt()) {
                return List.of(Finding.problem(file + " line 1: a byte order mark makes Kafka ignore this property" + SAVE_AS));
            }
            properties.load(new StringReader(text));
        } catch (IOException | IllegalArgumentException error) {
            return List.of(Finding.problem(file + " cannot be read: " + error));
        }
        ResolvedProperties resolved = new ResolvedProperties(properties, environment);
        List<Finding> findings = new ArrayList<>();
        if (!resolved.unknownKeys().contains(SYSTEM_ENABLE)) {
            checkSwitch(resolved.values()).ifPresent(findings::add);
        }
        if (isDedicatedController(resolved.values())) {
            findings.add(Finding.ok("this is a dedicated controller, which loads no plugin"));
        } else {
            checkBroker(resolved, findings);
            for (String key : MANAGER_KEYS) {
                properties.overridden(key).ifPresent(earlier -> findings.add(Finding.problem(key + " overrides " + earlier
                        + " from an earlier line, and the segments of that manager would be unreadable; if the cluster already tiers, "
                        + FOLLOW_THE_MOVE + ", and otherwise remove the earlier line")));
            }
        }
        return Stream.concat(resolved.findings().stream(), findings.stream().map(resolved::withoutProvidedValues)).toList();
    }

    private static boolean isDedicatedController(Properties properties) {
        return properties.getProperty(ROLES, "").strip().equals("controller");
    }

    private void checkBroker(ResolvedProperties resolved, List<Finding> findings) {
        checkCustomMetadata(resolved.values()).ifPresent(findings::add);
        checkManager(resolved, Role.STORAGE, "remote.log.storage.manager", findings);
        checkManager(resolved, Role.METADATA, "remote.log.metadata.manager", findings);
    }

    private static Optional<Finding> checkSwitch(Properties properties) {
        String value = properties.getProperty(SYSTEM_ENABLE, "false").strip();
        return value.equalsIgnoreCase("true") ? Optional.empty()
                : Optional.of(Finding.problem(SYSTEM_ENABLE + "=" + value + ": tiering is off; set it to true"));
    }

    private static Optional<Finding> checkCustomMetadata(Properties properties) {
        String value = properties.getProperty(CUSTOM_METADATA_MAX, String.valueOf(OUR_CUSTOM_METADATA_BYTES)).strip();
        boolean enough = value.matches("\\d{1,9}") && Integer.parseInt(value) >= OUR_CUSTOM_METADATA_BYTES;
        return enough ? Optional.empty()
                : Optional.of(Finding.problem(CUSTOM_METADATA_MAX + "=" + value + ": use " + OUR_CUSTOM_METADATA_BYTES + " or more"));
    }

    private void checkManager(ResolvedProperties resolved, Role role, String base, List<Finding> findings) {
        if (resolved.unknownKeys().contains(base + ".class.name") || resolved.unknownKeys().contains(base + ".impl.prefix")) {
            return;
        }
        Properties properties = resolved.values();
        String expected = "io.aquifer.kafka." + (role == Role.STORAGE ? "GrpcRemoteStorageManager" : "GrpcRemoteLogMetadataManager");
        String given = properties.getProperty(base + ".class.name");
        String prefix = properties.getProperty(base + ".impl.prefix", role.defaultPrefix()).strip();
        boolean isKafkas = role == Role.METADATA && (given == null || given.strip().equals(KAFKAS_METADATA_MANAGER));
        List<String> unknown = resolved.unknownKeys().stream().filter(name -> name.startsWith(prefix + Property.PREFIX))
                .map(name -> name.substring(prefix.length())).toList();
        if (isKafkas && unknown.isEmpty() && properties.stringPropertyNames().stream().noneMatch(name -> name.startsWith(prefix + "aquifer."))) {
            findings.add(Finding.ok("Kafka's own metadata manager is in use; to change to Aquifer's, " + FOLLOW_THE_MOVE));
            return;
        }
        if (!expected.equals(given == null ? null : given.strip())) {
            String is = given == null ? " is missing" : "=" + given + " is not this plugin";
            findings.add(Finding.problem(base + ".class.name" + is + "; set it to " + expected
                    + ", or if the cluster already tiers, " + FOLLOW_THE_MOVE));
            return;
        }
        ClassPathCheck.check(base + ".class.path", properties.getProperty(base + ".class.path"), expected).ifPresent(findings::add);
        try {
            Map<String, String> configs = below(properties, prefix);
            unknown.forEach(name -> standIn(name).ifPresent(value -> configs.put(name, value)));
            Settings settings = Settings.parse(role, configs);
            String previousPath = settings.text(Property.PREVIOUS_CLASS_PATH).orElse(null);
            settings.text(Property.PREVIOUS_CLASS_NAME).filter(name -> !unknown.contains(Property.PREVIOUS_CLASS_NAME.key()))
                    .flatMap(name -> ClassPathCheck.check(prefix + Property.PREVIOUS_CLASS_PATH.key(), previousPath, name))
                    .ifPresent(findings::add);
            if (unknown.stream().anyMatch(name -> !name.startsWith("aquifer.previous."))) {
                findings.add(Finding.skipped("the other properties below " + prefix + " are well formed, but the service is not asked"));
            } else if (online) {
                findings.addAll(ServiceCheck.check(settings, properties));
            } else {
                findings.add(Finding.ok("the properties below " + prefix + " are well formed"));
            }
        } catch (SettingsException error) {
            String text = error.getMessage();
            findings.add(Finding.problem(text.startsWith("aquifer.") ? prefix + text : text));
        }
    }

    /** A valid value for a property whose own is unknown, so that the others can be checked; empty if the property can be left out. */
    private static Optional<String> standIn(String name) {
        Optional<Property> property = Property.of(name);
        if (property.isEmpty()) {
            return Optional.of("");
        }
        return Optional.ofNullable(switch (property.get()) {
            case STORAGE_ENDPOINTS, METADATA_ENDPOINTS -> "unknown.invalid:1";
            case TLS_SERVER_NAME, PREVIOUS_CLASS_NAME -> "unknown.invalid";
            case TLS_CA_FILE, TLS_CERTIFICATE_FILE, TLS_KEY_FILE -> System.getProperty("java.home");
            case TLS_ENABLE -> "true";
            default -> null;
        });
    }

    private static Map<String, String> below(Properties properties, String prefix) {
        Map<String, String> found = new HashMap<>();
        for (String name : properties.stringPropertyNames()) {
            if (name.startsWith(prefix)) {
                found.put(name.substring(prefix.length()), properties.getProperty(name));
            }
        }
        found.put("broker.id", properties.getProperty("node.id", properties.getProperty("broker.id", "unknown")));
        return found;
    }
}

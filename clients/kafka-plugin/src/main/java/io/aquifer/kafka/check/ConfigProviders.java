package io.aquifer.kafka.check;

import java.io.IOException;
import java.io.Reader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;

/** Looks up values as the built-in config providers do that a broker's file declares. */
final class ConfigProviders {
    private static final String PROVIDERS = "config.providers";
    private static final String PACKAGE = "org.apache.kafka.common.config.provider.";

    private final Properties properties;
    private final Map<String, String> environment;

    /** Kafka would find no value for a placeholder. The message has the cause and the remedy. */
    static final class NoValueException extends Exception {
        private static final long serialVersionUID = 1L;

        NoValueException(String message) {
            super(message);
        }
    }

    ConfigProviders(Properties properties, Map<String, String> environment) {
        this.properties = properties;
        this.environment = environment;
    }

    /** Whether Kafka would create the provider. It does not trim the names in the list. */
    boolean isDeclared(String alias) {
        return List.of(properties.getProperty(PROVIDERS, "").split(",")).contains(alias) && properties.containsKey(key(alias, "class"));
    }

    /**
     * Returns the value of a placeholder; empty if its provider is not built into Kafka.
     *
     * @param path empty if the placeholder has none.
     */
    Optional<String> lookUp(String alias, String path, String name) throws NoValueException {
        if (!isDeclared(alias)) {
            throw new NoValueException("that config provider is not declared; add " + alias + " to " + PROVIDERS
                    + ", without spaces, and set " + key(alias, "class"));
        }
        try {
            return switch (properties.getProperty(key(alias, "class")).strip()) {
                case PACKAGE + "EnvVarConfigProvider" -> Optional.of(variable(alias, path, name));
                case PACKAGE + "FileConfigProvider" -> Optional.of(entry(allowedPath(alias, path), name));
                case PACKAGE + "DirectoryConfigProvider" -> Optional.of(contents(allowedPath(alias, path), name));
                default -> Optional.empty();
            };
        } catch (IOException error) {
            throw new NoValueException("the file cannot be read (" + error + "); correct the path, or check as the broker's user");
        } catch (IllegalArgumentException error) {
            throw new NoValueException("its path, its file or a parameter of its config provider is malformed (" + error + "); correct it");
        }
    }

    private String variable(String alias, String path, String name) throws NoValueException {
        String allowList = key(alias, "param.allowlist.pattern");
        if (!path.isEmpty()) {
            throw new NoValueException("its config provider takes no path or default; write ${" + alias + ":NAME}");
        }
        if (!name.matches(properties.getProperty(allowList, ".*"))) {
            throw new NoValueException(allowList + " does not match the variable; extend it");
        }
        if (!environment.containsKey(name)) {
            throw new NoValueException("the environment has no such variable; set it for the broker and for this command");
        }
        return environment.get(name);
    }

    private Path allowedPath(String alias, String path) throws NoValueException {
        if (path.isEmpty()) {
            throw new NoValueException("its config provider needs a path; write ${" + alias + ":PATH:KEY}");
        }
        String allowList = key(alias, "param.allowed.paths");
        String allowed = properties.getProperty(allowList, "");
        if (allowed.isEmpty()) {
            return Path.of(path);
        }
        List<Path> roots = List.of(allowed.split(",")).stream().map(root -> Path.of(root).normalize()).toList();
        if (!roots.stream().allMatch(root -> root.isAbsolute() && Files.exists(root))) {
            throw new NoValueException("Kafka refuses " + allowList + "; list absolute paths that exist, without spaces");
        }
        Path location = Path.of(path).normalize();
        if (roots.stream().noneMatch(location::startsWith)) {
            throw new NoValueException("the path is outside " + allowList + "; add it there");
        }
        return location;
    }

    private static String entry(Path file, String name) throws IOException, NoValueException {
        Properties entries = new Properties();
        try (Reader reader = Files.newBufferedReader(file, StandardCharsets.UTF_8)) {
            entries.load(reader);
        }
        if (!entries.containsKey(name)) {
            throw new NoValueException("the file has no such key; add it, and save the file without a byte order mark");
        }
        return entries.getProperty(name);
    }

    private static String contents(Path folder, String name) throws IOException, NoValueException {
        if (name.contains(folder.getFileSystem().getSeparator())) {
            throw new NoValueException("its key is not the name of a file; put folders into the path");
        }
        return new String(Files.readAllBytes(folder.resolve(name)), StandardCharsets.UTF_8);
    }

    private static String key(String alias, String setting) {
        return PROVIDERS + "." + alias + "." + setting;
    }
}

package io.aquifer.kafka.check;

import io.aquifer.kafka.config.ClassPath;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import java.util.jar.JarFile;

/** Whether a manager's class path leads to this plugin: Kafka ignores entries that do not exist, and then does not find the class. */
final class ClassPathCheck {
    private ClassPathCheck() {
    }

    /**
     * Looks for a class along a class path as Kafka reads it.
     *
     * @param value null when the property is not set, so that the broker's own class path counts.
     */
    static Optional<Finding> check(String property, String value, String className) {
        if (value == null || value.isBlank()) {
            return Optional.empty();
        }
        try {
            for (Path jar : ClassPath.entries(value)) {
                if (holds(jar, className)) {
                    return Optional.empty();
                }
            }
        } catch (IOException error) {
            return Optional.of(Finding.problem(property + "=" + value + " cannot be read: " + error));
        }
        return Optional.of(Finding.problem(property + "=" + value + " contains no jar with " + className
                + "; specify the plugin's jar, or its folder followed by /*"));
    }

    private static boolean holds(Path path, String className) throws IOException {
        String file = className.replace('.', '/') + ".class";
        if (Files.isDirectory(path)) {
            return Files.exists(path.resolve(file));
        }
        if (!Files.isRegularFile(path)) {
            return false;
        }
        try (JarFile jar = new JarFile(path.toFile())) {
            return jar.getEntry(file) != null;
        }
    }
}

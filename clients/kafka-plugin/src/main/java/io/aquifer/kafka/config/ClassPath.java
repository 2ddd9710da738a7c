package io.aquifer.kafka.config;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;

/** Class paths as Kafka reads them: jars, directories, and directories followed by a wildcard. */
public final class ClassPath {
    private ClassPath() {
    }

    /** The entries, with wildcards expanded. */
    public static List<Path> entries(String value) throws IOException {
        List<Path> all = new ArrayList<>();
        for (String part : value.split(File.pathSeparator)) {
            String entry = part.strip();
            if (entry.endsWith("/*")) {
                Path folder = Path.of(entry.substring(0, entry.length() - 2));
                if (Files.isDirectory(folder)) {
                    try (Stream<Path> files = Files.list(folder)) {
                        files.filter(each -> each.toString().matches("(?i).*\\.(jar|zip)")).sorted().forEach(all::add);
                    }
                }
            } else if (!entry.isEmpty()) {
                all.add(Path.of(entry));
            }
        }
        return all;
    }
}

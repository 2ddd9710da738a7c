package io.aquifer.kafka.broker;

import java.lang.reflect.Field;
import java.util.Optional;
import java.util.Set;
import java.util.regex.Pattern;

/** Finds the object of Kafka that a gauge measures. */
final class Captured {
    /** The fields in which Java and Scala keep what a lambda or an anonymous class captures. */
    private static final Pattern FIELDS = Pattern.compile("(arg|val|this)\\$.*|\\$outer");
    private static final int MAX_DEPTH = 4;

    private Captured() {
    }

    /** The first captured object whose class has one of these simple names. */
    static Optional<Object> in(Object gauge, Set<String> classes) throws IllegalAccessException {
        return in(gauge, classes, MAX_DEPTH);
    }

    private static Optional<Object> in(Object holder, Set<String> classes, int depth) throws IllegalAccessException {
        if (holder == null || classes.contains(holder.getClass().getSimpleName())) {
            return Optional.ofNullable(holder);
        }
        if (depth > 0) {
            for (Field field : holder.getClass().getDeclaredFields()) {
                if (FIELDS.matcher(field.getName()).matches() && field.trySetAccessible()) {
                    Optional<Object> found = in(field.get(holder), classes, depth - 1);
                    if (found.isPresent()) {
                        return found;
                    }
                }
            }
        }
        return Optional.empty();
    }
}

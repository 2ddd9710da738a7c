package io.aquifer.kafka.check;

import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;

/** The properties of a file, which remember the values that later lines have overridden. */
@SuppressWarnings("serial")
final class WrittenProperties extends Properties {
    private final Map<Object, String> overridden = new HashMap<>();

    @Override
    public synchronized Object put(Object key, Object value) {
        Object earlier = super.put(key, value);
        if (earlier instanceof String text && !text.isBlank() && !text.strip().equals(value.toString().strip())) {
            overridden.putIfAbsent(key, text.strip());
        }
        return earlier;
    }

    /** The first value of a key that a later line has changed. */
    Optional<String> overridden(String key) {
        return Optional.ofNullable(overridden.get(key));
    }
}

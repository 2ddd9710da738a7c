package io.aquifer.kafka.config;

/** A property is missing or invalid; the one-line message names it and the expected value. */
public final class SettingsException extends RuntimeException {
    private static final long serialVersionUID = 1L;

    /** An exception with its one line, as {@link ShownText} shows it. */
    public SettingsException(String message) {
        super(ShownText.of(message));
    }
}

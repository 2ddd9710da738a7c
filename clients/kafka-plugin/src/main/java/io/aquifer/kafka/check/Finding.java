package io.aquifer.kafka.check;

import io.aquifer.kafka.config.ShownText;

/**
 * The result of a check.
 *
 * @param isProblem whether it would stop the broker from working.
 * @param text a one-line description.
 */
record Finding(boolean isProblem, String text) {
    static Finding ok(String text) {
        return new Finding(false, text);
    }

    static Finding problem(String text) {
        return new Finding(true, text);
    }

    String line() {
        return (isProblem ? "problem: " : "ok: ") + ShownText.of(text.replaceAll("\\s+", " "));
    }
}

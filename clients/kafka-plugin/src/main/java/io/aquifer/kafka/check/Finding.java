package io.aquifer.kafka.check;

import io.aquifer.kafka.config.ShownText;
import java.util.Locale;

/**
 * The result of a check.
 *
 * @param text a one-line description.
 */
record Finding(Outcome outcome, String text) {
    /** How a check ended. A problem would stop the broker from working. */
    enum Outcome { OK, SKIPPED, PROBLEM }

    static Finding ok(String text) {
        return new Finding(Outcome.OK, text);
    }

    static Finding skipped(String text) {
        return new Finding(Outcome.SKIPPED, text);
    }

    static Finding problem(String text) {
        return new Finding(Outcome.PROBLEM, text);
    }

    boolean isProblem() {
        return outcome == Outcome.PROBLEM;
    }

    String line() {
        return outcome.name().toLowerCase(Locale.ROOT) + ": " + ShownText.of(text.replaceAll("\\s+", " "));
    }
}

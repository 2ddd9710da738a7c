package io.aquifer.kafka.config;

import java.util.regex.Pattern;

/** Prepares a message that quotes properties for a log or a terminal. */
public final class ShownText {
    private static final String HIDDEN = "[hidden]";
    private static final Pattern PEM = Pattern.compile("-----BEGIN.*?(-----END[A-Z ]*-----|$)", Pattern.DOTALL);
    private static final Pattern URL_PASSWORD = Pattern.compile("((?:://|[=,])[^\\s/@:=]{0,256}:)(?!//)\\S{0,256}@");
    private static final Pattern JOINED_SECRET = Pattern.compile("(?i)((?:password|secret[\\w.]{0,32}|user_\\w{1,256})=)(\"[^\"]*\"|\\S+)");
    private static final Pattern KEY_OR_TOKEN = Pattern.compile(
            "(?<=[= ])(?=[\\w+/-]*\\d)(?:[\\w+-][\\w+/-]{31,}={0,2}|[\\w+/-]{22,}==?|eyJ[\\w.-]{32,})(?=[\\s:;)]|$)");
    private static final Pattern UNPRINTABLE = Pattern.compile("[\\p{Cc}\\p{Cf}\\p{Cs}\\p{Zl}\\p{Zp}]");

    private ShownText() {
    }

    /**
     * Escapes control characters, and hides what a mistake may have put into a value: the password of a URL, a key or token in place
     * of its file, or a secret property joined to the line.
     */
    public static String of(String message) {
        String text = PEM.matcher(message).replaceAll(HIDDEN);
        text = URL_PASSWORD.matcher(text).replaceAll("$1" + HIDDEN + "@");
        text = JOINED_SECRET.matcher(text).replaceAll("$1" + HIDDEN);
        text = KEY_OR_TOKEN.matcher(text).replaceAll(HIDDEN);
        return UNPRINTABLE.matcher(text).replaceAll(each -> String.format("\\\\u%04x", each.group().codePointAt(0)));
    }
}

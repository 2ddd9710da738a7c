package io.aquifer.kafka.check;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/** A broker's properties with the placeholders of config providers replaced, as far as their values can be known here. */
final class ResolvedProperties {
    private static final Pattern PLACEHOLDER = Pattern.compile("\\$\\{([^}:]*):(?:([^}:]*):)?([^}]*)}");
    private static final Pattern CHECKED_KEY = Pattern.compile("remote\\.log\\..*|log\\.segment\\.bytes|.*aquifer\\.(?!previous\\.config\\.).*");

    private final Properties values = new Properties();
    private final Set<String> unknownKeys = new TreeSet<>();
    private final List<Finding> findings = new ArrayList<>();
    private final Map<String, String> placeholdersByValue = new HashMap<>();

    ResolvedProperties(Properties written, Map<String, String> environment) {
        ConfigProviders providers = new ConfigProviders(written, environment);
        for (String key : new TreeSet<>(written.stringPropertyNames())) {
            resolve(providers, key, written.getProperty(key))
                    .ifPresentOrElse(value -> values.setProperty(key, value), () -> unknownKeys.add(key));
        }
    }

    /** The properties whose values are known. */
    Properties values() {
        return values;
    }

    /** The keys of the other properties. */
    Set<String> unknownKeys() {
        return unknownKeys;
    }

    /** Why values are unknown. That is a problem only for a property of tiering. */
    List<Finding> findings() {
        return findings;
    }

    /** Returns a finding with placeholders in place of provided values, which may be secrets. */
    Finding withoutProvidedValues(Finding finding) {
        if (placeholdersByValue.isEmpty()) {
            return finding;
        }
        String longestFirst = placeholdersByValue.keySet().stream().sorted(Comparator.comparingInt(String::length).reversed())
                .map(Pattern::quote).collect(Collectors.joining("|"));
        Matcher provided = Pattern.compile("(?<!\\p{Alnum})(?:" + longestFirst + ")(?!\\p{Alnum})").matcher(finding.text());
        return new Finding(finding.outcome(), provided.replaceAll(match -> Matcher.quoteReplacement(placeholdersByValue.get(match.group()))));
    }

    private Optional<String> resolve(ConfigProviders providers, String key, String written) {
        boolean isChecked = CHECKED_KEY.matcher(key).matches();
        StringBuilder resolved = new StringBuilder();
        Matcher placeholder = PLACEHOLDER.matcher(written);
        while (placeholder.find()) {
            String alias = placeholder.group(1);
            // Without a provider, the rest may be part of a password.
            String shown = key + " has the placeholder " + (providers.isDeclared(alias) ? placeholder.group() : "${" + alias + ":...}");
            Optional<String> value;
            try {
                value = providers.lookUp(alias, Optional.ofNullable(placeholder.group(2)).orElse(""), placeholder.group(3));
            } catch (ConfigProviders.NoValueException error) {
                String text = shown + ", but " + error.getMessage();
                findings.add(isChecked ? Finding.problem(text) : Finding.skipped(text));
                return Optional.empty();
            }
            if (value.isEmpty()) {
                findings.add(Finding.skipped(shown + ", whose config provider is not built into Kafka, so its value is not checked"));
                return Optional.empty();
            }
            if (isChecked) {
                remember(value.get(), placeholder.group());
            }
            placeholder.appendReplacement(resolved, Matcher.quoteReplacement(value.get()));
        }
        return Optional.of(placeholder.appendTail(resolved).toString());
    }

    /** Notes a value and its parts, because a message may quote one element of a list. */
    private void remember(String value, String placeholder) {
        List<String> parts = new ArrayList<>(List.of(value.split("[,\\s]+")));
        parts.add(value.strip());
        parts.stream().filter(part -> !part.matches("|true|false")).forEach(part -> placeholdersByValue.put(part, placeholder));
    }
}

package io.aquifer.kafka.check;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.net.ServerSocket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.jar.JarOutputStream;
import java.util.zip.ZipEntry;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class PreflightTest {
    @TempDir
    Path folder;

    private final Map<String, String> properties = new TreeMap<>();

    @BeforeEach
    void wellConfigured() throws IOException {
        Path jar = folder.resolve("plugin.jar");
        try (JarOutputStream output = new JarOutputStream(Files.newOutputStream(jar))) {
            output.putNextEntry(new ZipEntry("io/aquifer/kafka/GrpcRemoteStorageManager.class"));
            output.putNextEntry(new ZipEntry("io/aquifer/kafka/GrpcRemoteLogMetadataManager.class"));
        }
        properties.put("remote.log.storage.system.enable", "true");
        properties.put("remote.log.storage.manager.class.name", "io.aquifer.kafka.GrpcRemoteStorageManager");
        properties.put("remote.log.storage.manager.class.path", jar.toString());
        properties.put("rsm.config.aquifer.storage.endpoints", "storage:7100");
        properties.put("remote.log.metadata.manager.class.name", "io.aquifer.kafka.GrpcRemoteLogMetadataManager");
        properties.put("remote.log.metadata.manager.class.path", folder + "/*");
        properties.put("rlmm.config.aquifer.metadata.endpoints", "metadata-1:7200,metadata-2:7200");
    }

    @Test
    void validConfigurationPasses() throws Exception {
        List<String> lines = new ArrayList<>();
        assertEquals(0, run(lines, "--offline"));
        assertTrue(lines.stream().allMatch(each -> each.startsWith("ok: ")), lines.toString());
    }

    @Test
    void aDedicatedControllerNeedsOnlyTheSwitch() throws Exception {
        properties.clear();
        properties.put("process.roles", "controller ");
        assertOneProblem("remote.log.storage.system.enable=false: tiering is off; set it to true");
        properties.put("remote.log.storage.system.enable", "true");
        assertEquals(0, run(new ArrayList<>()));
        for (String roles : List.of("broker", "controller,broker")) {
            properties.put("process.roles", roles);
            assertEquals(1, run(new ArrayList<>(), "--offline"), roles);
        }
    }

    @Test
    void anotherPrefixIsFollowed() throws Exception {
        properties.put("remote.log.storage.manager.impl.prefix", "tier.");
        properties.put("tier.aquifer.storage.endpoints", properties.remove("rsm.config.aquifer.storage.endpoints"));
        assertEquals(0, run(new ArrayList<>(), "--offline"));
    }

    @Test
    void theSwitchIsReadAsKafkaReadsIt() throws Exception {
        properties.put("remote.log.storage.system.enable", "True");
        assertEquals(0, run(new ArrayList<>(), "--offline"));
    }

    @Test
    void theFileIsReadAsKafkaReadsItInLatin1() throws Exception {
        properties.put("log.dirs", "/data/k\u00fche");
        assertEquals(0, run(new ArrayList<>(), "--offline"));
    }

    @Test
    void anEncodingThatKafkaMisreadsIsReported() throws Exception {
        assertEquals(0, run(new ArrayList<>(), "--offline"));
        Path file = folder.resolve("server.properties");
        String clean = Files.readString(file);
        Preflight preflight = new Preflight(false);
        List<Finding> expected = preflight.check(file);
        assertEquals(expected, preflight.check(Files.writeString(file, "\ufeff# comment\n" + clean)));
        Files.writeString(file, "\ufefflog.retention.ms=-1\n" + clean);
        assertTrue(preflight.check(file).get(0).text().contains("line 1: a byte order mark"));
        Files.writeString(file, clean, StandardCharsets.UTF_16);
        assertTrue(preflight.check(file).get(0).text().contains("is UTF-16"));
    }

    @Test
    void aManagerThatAnAppendedLineReplacesIsReported() throws Exception {
        assertEquals(0, run(new ArrayList<>(), "--offline"));
        Path file = folder.resolve("server.properties");
        String clean = Files.readString(file);
        Preflight preflight = new Preflight(false);
        assertTrue(preflight.check(Files.writeString(file, clean + "\n" + clean)).stream().noneMatch(Finding::isProblem));
        for (String key : List.of("remote.log.storage.manager.class.name", "remote.log.metadata.manager.class.name")) {
            Files.writeString(file, key + "=org.example.Other\n" + clean);
            List<Finding> problems = preflight.check(file).stream().filter(Finding::isProblem).toList();
            assertEquals(1, problems.size(), problems.toString());
            assertTrue(problems.get(0).text().startsWith(key + " overrides org.example.Other"), problems.toString());
        }
    }

    @Test
    void missingSwitchIsReported() throws Exception {
        properties.remove("remote.log.storage.system.enable");
        assertOneProblem("remote.log.storage.system.enable=false: tiering is off; set it to true");
    }

    @Test
    void missingEndpointsAreNamedWithTheirPrefix() throws Exception {
        properties.remove("rsm.config.aquifer.storage.endpoints");
        assertOneProblem("rsm.config.aquifer.storage.endpoints is missing; use host:port, or several separated by commas");
    }

    @Test
    void anUnknownPropertyIsNamedWithItsPrefix() throws Exception {
        properties.put("rlmm.config.aquifer.metadata.endpoint", "metadata:7200");
        assertOneProblem("rlmm.config.aquifer.metadata.endpoint is unknown; remove it or correct its name");
    }

    @Test
    void aClassPathThatLeadsNowhereIsFound() throws Exception {
        properties.put("remote.log.storage.manager.class.path", folder + "/elsewhere/*");
        assertOneProblem("remote.log.storage.manager.class.path=" + folder + "/elsewhere/* contains no jar with "
                + "io.aquifer.kafka.GrpcRemoteStorageManager; specify the plugin's jar, or its folder followed by /*");
    }

    @Test
    void anotherPluginIsFound() throws Exception {
        properties.put("remote.log.metadata.manager.class.name", "org.example.Other");
        assertOneProblem("remote.log.metadata.manager.class.name=org.example.Other is not this plugin; "
                + "set it to io.aquifer.kafka.GrpcRemoteLogMetadataManager, or if the cluster already tiers, "
                + "follow \"Move to Aquifer\" in deploy/kafka/README.md");
    }

    @Test
    void kafkasMetadataManagerIsAProblemOnlyBesideAquifersProperties() throws Exception {
        properties.remove("remote.log.metadata.manager.class.name");
        assertEquals(1, run(new ArrayList<>(), "--offline"));
        properties.remove("rlmm.config.aquifer.metadata.endpoints");
        List<String> lines = new ArrayList<>();
        assertEquals(0, run(lines, "--offline"));
        assertTrue(lines.get(lines.size() - 1).contains("Move to Aquifer"), lines.toString());
    }

    @Test
    void tooSmallCustomMetadataIsFound() throws Exception {
        properties.put("remote.log.metadata.custom.metadata.max.bytes", "16");
        assertOneProblem("remote.log.metadata.custom.metadata.max.bytes=16: use 128 or more");
    }

    @Test
    void aServiceThatDoesNotAnswerIsNamedInOneLine() throws Exception {
        try (ServerSocket nobody = new ServerSocket(0)) {
            int port = nobody.getLocalPort();
            nobody.close();
            properties.put("rsm.config.aquifer.storage.endpoints", "127.0.0.1:" + port);
            properties.put("rlmm.config.aquifer.metadata.endpoints", "127.0.0.1:" + port);
            List<String> lines = new ArrayList<>();
            assertEquals(1, run(lines));
            assertEquals(2, lines.size(), lines.toString());
            assertTrue(lines.get(0).startsWith("problem: aquifer.storage.endpoints: 127.0.0.1:" + port + " failed the check"), lines.get(0));
            assertTrue(lines.get(1).startsWith("problem: aquifer.metadata.endpoints: 127.0.0.1:" + port + " failed the check"), lines.get(1));
        }
    }

    @Test
    void missingFileIsReportedInOneLine() {
        ByteArrayOutputStream output = new ByteArrayOutputStream();
        String missing = folder.resolve("missing.properties").toString();
        assertEquals(1, Main.run(new String[] {"check", missing}, new PrintStream(output, true, StandardCharsets.UTF_8)));
        assertTrue(output.toString(StandardCharsets.UTF_8).startsWith("problem: " + missing + " cannot be read"));
    }

    @Test
    void invalidArgumentsShowUsage() {
        ByteArrayOutputStream output = new ByteArrayOutputStream();
        assertEquals(2, Main.run(new String[] {}, new PrintStream(output, true, StandardCharsets.UTF_8)));
        assertTrue(output.toString(StandardCharsets.UTF_8).startsWith("usage: "));
    }

    @Test
    void theBuiltInProvidersAreResolvedUnderAnyAlias() throws Exception {
        declareProviders();
        Files.writeString(folder.resolve("site"), "metadata=metadata:7200\n");
        Files.writeString(folder.resolve("switch"), "true\n");
        properties.put("rsm.config.aquifer.storage.endpoints", "${e:HOST}:${e:PORT}");
        properties.put("rlmm.config.aquifer.metadata.endpoints", "${f:" + folder + "/site:metadata}");
        properties.put("remote.log.storage.system.enable", "${d:" + folder + ":switch}");
        assertEquals(List.of("ok", "ok"), outcomes(checked(false, Map.of("HOST", "storage", "PORT", "7100"))));
    }

    @Test
    void aPlaceholderWithoutAValueIsOneProblem() throws Exception {
        declareProviders();
        properties.put("config.providers.e.param.allowlist.pattern", "KAFKA_.*");
        properties.put("config.providers.f.param.allowed.paths", folder.toString());
        Map<String, String> causes = Map.of(
                "${env:HOST}", "is not declared",
                "${e:HOST}", "allowlist.pattern does not match",
                "${e:KAFKA_HOST}", "no such variable",
                "${e:KAFKA_HOST:-storage}", "takes no path",
                "${f:" + folder + "/../site:key}", "is outside",
                "${f:" + folder + "/none:key}", "cannot be read",
                "${f:" + folder + "/server.properties:key}", "no such key",
                "${d:" + folder + ":a/b}", "not the name of a file");
        for (Map.Entry<String, String> cause : causes.entrySet()) {
            properties.put("rsm.config.aquifer.storage.endpoints", cause.getKey());
            List<String> lines = checked(false, Map.of("HOST", "storage:7100"));
            assertEquals(List.of("problem", "skipped", "ok"), outcomes(lines));
            assertTrue(lines.get(0).contains(cause.getValue()), lines.get(0));
        }
    }

    @Test
    void valuesOfAnotherProviderAreSkippedAndTheRestIsChecked() throws Exception {
        declareProviders();
        properties.put("rsm.config.aquifer.storage.endpoints", "${vault:tiering:storage}");
        properties.put("rsm.config.aquifer.tls.key.file", "${vault:tiering:key}");
        properties.put("rsm.config.aquifer.tls.certificate.file", folder.resolve("plugin.jar").toString());
        properties.put("remote.log.metadata.manager.class.name", "${vault:tiering:class}");
        assertEquals(List.of("skipped", "skipped", "skipped", "skipped"), outcomes(checked(true, Map.of())));
        properties.put("rsm.config.aquifer.typo", "1");
        assertEquals(List.of("skipped", "skipped", "skipped", "problem"), outcomes(checked(true, Map.of())));
    }

    @Test
    void aProvidedValueIsNeverPrinted() throws Exception {
        declareProviders();
        properties.put("rsm.config.aquifer.storage.endpoints", "${e:SECRET}");
        properties.put("remote.log.metadata.manager.class.path", "${e:SECRET}");
        List<String> lines = checked(false, Map.of("SECRET", "hunter2,swordfish\nletmein"));
        assertEquals(List.of("problem", "problem", "ok"), outcomes(lines));
        assertTrue(lines.get(0).contains("${e:SECRET}"), lines.get(0));
        assertTrue(lines.stream().noneMatch(line -> line.matches(".*(hunter2|swordfish|letmein).*")), lines.toString());
    }

    private void declareProviders() {
        properties.put("config.providers", "e,f,d,vault");
        Map.of("e", "EnvVar", "f", "File", "d", "Directory").forEach((alias, kind) ->
                properties.put("config.providers." + alias + ".class", "org.apache.kafka.common.config.provider." + kind + "ConfigProvider"));
        properties.put("config.providers.vault.class", "org.example.VaultProvider");
    }

    private List<String> checked(boolean online, Map<String, String> environment) throws IOException {
        return new Preflight(online, environment).check(written()).stream().map(Finding::line).toList();
    }

    private static List<String> outcomes(List<String> lines) {
        return lines.stream().map(line -> line.substring(0, line.indexOf(':'))).toList();
    }

    private Path written() throws IOException {
        List<String> text = properties.entrySet().stream().map(entry -> entry.getKey() + "=" + entry.getValue()).toList();
        return Files.write(folder.resolve("server.properties"), text, StandardCharsets.ISO_8859_1);
    }

    private void assertOneProblem(String expected) throws IOException {
        List<String> lines = new ArrayList<>();
        assertEquals(1, run(lines, "--offline"));
        assertEquals(List.of("problem: " + expected), lines.stream().filter(each -> each.startsWith("problem: ")).toList());
    }

    private int run(List<String> lines, String... options) throws IOException {
        List<String> arguments = new ArrayList<>(List.of("check", written().toString()));
        arguments.addAll(List.of(options));
        ByteArrayOutputStream output = new ByteArrayOutputStream();
        int code = Main.run(arguments.toArray(String[]::new), new PrintStream(output, true, StandardCharsets.UTF_8));
        output.toString(StandardCharsets.UTF_8).lines().forEach(lines::add);
        return code;
    }
}

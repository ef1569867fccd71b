package io.github.jetonstore.keycloak;

import io.github.jetonstore.JetonClient;
import io.github.jetonstore.Tls;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.keycloak.Config;

/**
 * The extension's settings, except those of the connection.
 *
 * @param secrets the secrets that decrypt records. The first one also encrypts
 */
record Settings(
    String tenant,
    List<String> secrets,
    boolean importsSessions,
    boolean sharesTenant,
    long refreshGraceS) {
  static final String PREFIX = "spi-jeton--store--";

  private static final int SECRETS_MAX = 8;
  private static final int SECRET_BYTES_MIN = 16;

  static Settings of(Config.Scope config) {
    return new Settings(
        config.get("tenant", "default"),
        secrets(config),
        flag(config, "import-sessions", true),
        flag(config, "shared-tenant", false),
        number(config, "refresh-grace-s", 30, 0, 3_600));
  }

  static JetonClient connect(Config.Scope config) {
    JetonClient.Builder builder =
        JetonClient.builder(config.get("endpoints", "127.0.0.1:7401"))
            .timeout(Duration.ofMillis(number(config, "timeout-ms", 5_000, 1, 600_000)));
    if (config.get("ca") != null) {
      Tls tls = Tls.trusting(Path.of(config.get("ca")));
      builder.tls(
          config.get("certificate") == null
              ? tls
              : tls.withCertificate(
                  Path.of(config.get("certificate")), Path.of(config.get("certificate-key", ""))));
    }

    if (config.get("api-key-file") != null) {
      builder.apiKeyFile(Path.of(config.get("api-key-file")));
    }
    return builder.build();
  }

  /** Parses a boolean strictly. Keycloak itself would treat "yes" as false. */
  static boolean flag(Config.Scope config, String name, boolean defaultValue) {
    String text = config.get(name, String.valueOf(defaultValue)).strip();
    if (!text.matches("(?i)true|false")) {
      throw invalidSetting(name, "is \"" + text + "\": give true or false");
    }
    return Boolean.parseBoolean(text);
  }

  private static long number(
      Config.Scope config, String name, long defaultValue, long min, long max) {
    String text = config.get(name, String.valueOf(defaultValue)).strip();
    long number = text.matches("\\d{1,9}") ? Long.parseLong(text) : -1;
    if (number < min || number > max) {
      throw invalidSetting(name, "is \"" + text + "\": give a number from " + min + " to " + max);
    }
    return number;
  }

  private static List<String> secrets(Config.Scope config) {
    String secret = config.get("secret");
    String file = config.get("secret-file");
    String advice = "the output of \"openssl rand -base64 32\", the same on all servers";
    if ((secret == null) == (file == null)) {
      throw invalidSetting(
          "secret-file", "or " + PREFIX + "secret is needed, but not both: use " + advice);
    }

    List<String> secrets = file == null ? List.of(secret) : secretsIn(Path.of(file.strip()));
    for (String candidate : secrets) {
      if (candidate.getBytes(StandardCharsets.UTF_8).length < SECRET_BYTES_MIN) {
        throw invalidSetting(
            file == null ? "secret" : "secret-file", "has too short a secret: use " + advice);
      }
    }
    return secrets;
  }

  private static List<String> secretsIn(Path file) {
    String text;
    try {
      text = Files.readString(file).replace("\uFEFF", "");
    } catch (IOException e) {
      throw invalidSetting("secret-file", "names " + file + ", which can't be read as UTF-8: " + e);
    }

    List<String> lines = text.lines().map(String::strip).filter(line -> !line.isEmpty()).toList();
    if (lines.isEmpty() || lines.size() > SECRETS_MAX) {
      throw invalidSetting("secret-file", "has " + lines.size() + " lines: give 1 to 8 secrets");
    }
    // Reject comment lines. Every line of the file counts as a secret, so the guessable text of a
    // comment could otherwise decrypt all sessions.
    if (lines.stream().anyMatch(line -> line.startsWith("#") || line.contains("\0"))) {
      throw invalidSetting(
          "secret-file", "has a comment, or is not UTF-8: put one secret on each line");
    }
    return lines;
  }

  private static IllegalStateException invalidSetting(String name, String problem) {
    return new IllegalStateException(PREFIX + name + " " + problem);
  }

  /** Returns a description that contains no secrets. */
  @Override
  public String toString() {
    return "Settings(" + tenant + ")";
  }
}

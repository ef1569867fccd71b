package io.github.jetonstore;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;

/**
 * The client's API key and TLS settings. Their files are reloaded when a node rejects the client or
 * a connection fails, so renewals need no restart.
 */
final class Credentials {
  private final Supplier<SSLContext> tls;
  private final List<Path> files;
  private final Path apiKeyFile;
  private List<String> contents;
  private Optional<String> apiKey;

  /** Loads the credentials. If {@code tls} and {@code context} are null, TLS is disabled. */
  Credentials(Tls tls, SSLContext context, String apiKey, Path apiKeyFile) {
    this.tls = tls == null ? () -> context : tls::context;
    this.apiKeyFile = apiKeyFile;
    this.apiKey = Optional.ofNullable(apiKey).map(Credentials::normalizeApiKey);
    Tls pem = tls == null ? new Tls(null, null, null) : tls;
    files =
        Stream.of(apiKeyFile, pem.ca(), pem.certificate(), pem.key())
            .filter(Objects::nonNull)
            .toList();
    read();
  }

  /** Returns the TLS context for new connections, or null if TLS is disabled. */
  SSLContext context() {
    return tls.get();
  }

  /** Returns false if a request to the node would send the API key over a network unencrypted. */
  boolean maySendTo(URI node) {
    return apiKey().isEmpty() || Endpoint.isSecure(node.toString()) || Endpoint.isLocal(node);
  }

  synchronized Optional<String> apiKey() {
    return apiKey;
  }

  /**
   * Reloads the API key file and the TLS files, and returns whether their contents have changed.
   */
  synchronized boolean renew() {
    List<String> before = contents;
    try {
      read();
      context();
    } catch (UncheckedIOException | IllegalArgumentException e) {
      // A credentials file is unreadable or invalid, probably because it is being replaced. Keep
      // using the previous credentials.
      return false;
    }
    return !contents.equals(before);
  }

  private void read() {
    contents = files.stream().map(Credentials::readFile).toList();
    if (apiKeyFile != null) {
      apiKey = Optional.of(normalizeApiKey(contents.get(0)));
    }
  }

  private static String readFile(Path file) {
    try {
      return new String(Files.readAllBytes(file), StandardCharsets.UTF_8);
    } catch (IOException e) {
      throw new UncheckedIOException("can't read " + file, e);
    }
  }

  /** Strips whitespace, quotes and a "Bearer" prefix from a pasted API key. */
  private static String normalizeApiKey(String text) {
    String key = text.replace("\ufeff", "").strip().replaceAll("^([\"'`])(.*)\\1$", "$2");
    key = key.replaceFirst("(?i)^bearer\\s+", "");
    if (!key.matches("[!-~]+")) {
      throw new IllegalArgumentException(
          key.isEmpty() ? "the API key is empty" : "the API key contains invalid characters");
    }
    return key;
  }
}

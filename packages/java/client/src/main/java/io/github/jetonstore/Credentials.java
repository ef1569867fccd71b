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
 * What a client presents to nodes, and trusts. Files are read again when a node rejects the client
 * or a connection fails: what was renewed in them counts from then on.
 */
final class Credentials {
  private final Supplier<SSLContext> tls;
  private final List<Path> files;
  private final Path apiKeyFile;
  private List<String> contents;
  private Optional<String> apiKey;

  /** {@code tls} may be null: no encryption. */
  Credentials(Tls tls, SSLContext context, String apiKey, Path apiKeyFile) {
    this.tls = tls == null ? () -> context : tls::context;
    this.apiKeyFile = apiKeyFile;
    this.apiKey = Optional.ofNullable(apiKey).map(Credentials::clean);
    Tls pem = tls == null ? new Tls(null, null, null) : tls;
    files =
        Stream.of(apiKeyFile, pem.ca(), pem.certificate(), pem.key())
            .filter(Objects::nonNull)
            .toList();
    read();
  }

  /** What encrypts new connections; null: nothing. */
  SSLContext context() {
    return tls.get();
  }

  /** Whether they may be sent to a node: a key passes no network unencrypted. */
  boolean maySendTo(URI node) {
    return apiKey().isEmpty() || Endpoint.isSecure(node.toString()) || Endpoint.isLocal(node);
  }

  synchronized Optional<String> apiKey() {
    return apiKey;
  }

  /** Reads the files again. Returns whether anything in them is new. */
  synchronized boolean renew() {
    List<String> before = contents;
    try {
      read();
      context();
    } catch (UncheckedIOException | IllegalArgumentException e) {
      // A file is being replaced: what was read before still counts.
      return false;
    }
    return !contents.equals(before);
  }

  private void read() {
    contents = files.stream().map(Credentials::text).toList();
    if (apiKeyFile != null) {
      apiKey = Optional.of(clean(contents.get(0)));
    }
  }

  private static String text(Path file) {
    try {
      return new String(Files.readAllBytes(file), StandardCharsets.UTF_8);
    } catch (IOException e) {
      throw new UncheckedIOException("can't read " + file, e);
    }
  }

  /** A key as it was pasted: perhaps with a line end, quotes, or the word before it. */
  private static String clean(String text) {
    String key = text.replace("\ufeff", "").strip().replaceAll("^([\"'`])(.*)\\1$", "$2");
    key = key.replaceFirst("(?i)^bearer\\s+", "");
    if (!key.matches("[!-~]+")) {
      throw new IllegalArgumentException(
          key.isEmpty() ? "the API key is empty" : "the API key has characters that no key has");
    }
    return key;
  }
}

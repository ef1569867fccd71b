package io.github.jetonstore;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;

/**
 * What a client presents to nodes, and trusts. Files are read again when a node rejects the client
 * or a connection fails: what was renewed in them counts from then on.
 */
final class Credentials {
  private final Supplier<SSLContext> tls;
  private final List<Path> files = new ArrayList<>();
  private final Path apiKeyFile;
  private byte[][] contents;
  private Optional<String> apiKey;

  /** {@code tls} may be null: no encryption. */
  Credentials(Tls tls, SSLContext context, String apiKey, Path apiKeyFile) {
    this.tls = tls == null ? () -> context : tls::context;
    this.apiKeyFile = apiKeyFile;
    this.apiKey = Optional.ofNullable(apiKey).map(Credentials::clean);
    if (tls != null) {
      files.addAll(Arrays.asList(tls.ca(), tls.certificate(), tls.key()));
    }
    files.add(apiKeyFile);
    files.removeIf(file -> file == null);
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
    byte[][] before = contents;
    try {
      read();
      context();
    } catch (UncheckedIOException | IllegalArgumentException e) {
      // A file is being replaced: what was read before still counts.
      return false;
    }
    return !Arrays.deepEquals(before, contents);
  }

  private void read() {
    byte[][] read = new byte[files.size()][];
    for (int file = 0; file < read.length; file++) {
      try {
        read[file] = Files.readAllBytes(files.get(file));
      } catch (IOException e) {
        throw new UncheckedIOException("can't read " + files.get(file), e);
      }
    }
    contents = read;
    if (apiKeyFile != null) {
      apiKey = Optional.of(clean(new String(read[read.length - 1])));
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

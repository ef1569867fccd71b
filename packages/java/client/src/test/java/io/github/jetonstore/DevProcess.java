package io.github.jetonstore;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.jetonstore.json.JsonObject;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.List;

/**
 * Runs {@code jeton dev --control}, from the binary that the environment variable JETON names. The
 * process exits when its standard input is closed, so no node outlives the tests.
 */
final class DevProcess implements AutoCloseable {
  private final Process process;
  private final JsonObject description;

  /** Starts the nodes, and waits until they are ready. */
  DevProcess(List<String> flags) throws IOException {
    ProcessBuilder builder = jeton("dev", "--control", "--listen=127.0.0.1:0");
    builder.command().addAll(flags);
    process = builder.start();
    description = readResponse();
  }

  /**
   * Prepares a {@code jeton} command. All JETON* environment variables are removed, so that they
   * can't change its settings.
   */
  static ProcessBuilder jeton(String... arguments) {
    ProcessBuilder builder = new ProcessBuilder(System.getenv("JETON"));
    builder.command().addAll(List.of(arguments));
    builder.environment().keySet().removeIf(name -> name.startsWith("JETON"));
    return builder;
  }

  /** Returns the standard error of a process that has failed, as an exception. */
  static IOException failure(Process process) throws IOException {
    String errors = new String(process.getErrorStream().readAllBytes(), UTF_8);
    return new IOException("jeton has failed: " + errors);
  }

  /** Returns the address and process id that each node had at the start. */
  List<JsonObject> nodes() {
    return description.objects("nodes");
  }

  /** Returns the file that a field of the first response names, such as {@code tls_ca}. */
  Path file(String field) {
    return Path.of(description.text(field));
  }

  /** Sends a command, and returns the response. */
  synchronized JsonObject control(String command) {
    try {
      process.outputWriter(UTF_8).append(command).append('\n').flush();
      return readResponse();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  private JsonObject readResponse() throws IOException {
    String line = process.inputReader(UTF_8).readLine();
    if (line == null) {
      throw failure(process);
    }
    return JsonObject.read(line.getBytes(UTF_8));
  }

  @Override
  public void close() throws IOException {
    process.getOutputStream().close();
    process.onExit().join();
  }
}

package io.github.jetonstore.keycloak;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.List;

/** A real Keycloak with this extension, and a realm. */
final class KeycloakServer implements AutoCloseable {
  private static final Path TARGET = Path.of("target");
  private static final String READY_MESSAGE = "Listening on:";

  private final HttpClient http = HttpClient.newHttpClient();
  private final Path home;
  private final String endpoints;
  private final int port;
  private final int managementPort;
  private Process process;

  KeycloakServer(List<String> endpoints) throws IOException {
    this.endpoints = String.join(",", endpoints);
    try (ServerSocket one = freeSocket();
        ServerSocket other = freeSocket()) {
      port = one.getLocalPort();
      managementPort = other.getLocalPort();
    }

    try (var folders = Files.newDirectoryStream(TARGET, "keycloak-*.*.*")) {
      home = folders.iterator().next().toAbsolutePath();
    }
    try (var jars = Files.newDirectoryStream(TARGET, "jeton-keycloak-*.jar")) {
      for (Path jar : jars) {
        copy(jar, home.resolve("providers").resolve(jar.getFileName()));
      }
    }

    copy(
        Path.of("src/test/resources/shop-realm.json"), home.resolve("data/import/shop-realm.json"));
    start();
  }

  private static ServerSocket freeSocket() throws IOException {
    return new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
  }

  private static void copy(Path from, Path to) throws IOException {
    Files.createDirectories(to.getParent());
    // Preserve the modification time, or Keycloak rebuilds itself.
    Files.copy(from, to, StandardCopyOption.REPLACE_EXISTING, StandardCopyOption.COPY_ATTRIBUTES);
  }

  private void start() throws IOException {
    Path log = home.resolve("log");
    ProcessBuilder command =
        new ProcessBuilder(
                home.resolve("bin/kc.sh").toString(),
                "start-dev",
                "--import-realm",
                "--http-host=127.0.0.1",
                "--http-port=" + port,
                "--http-management-port=" + managementPort,
                "--spi-jeton--store--endpoints=" + endpoints,
                "--spi-jeton--store--tenant=acme",
                "--spi-jeton--store--secret=a-secret-for-tests-and-for-nothing-else")
            .redirectErrorStream(true)
            .redirectOutput(log.toFile());
    command.environment().put("JAVA_OPTS_KC_HEAP", "-Xms64m -Xmx512m");
    process = command.start();

    while (!Files.readString(log).contains(READY_MESSAGE)) {
      if (!process.isAlive()) {
        throw new IOException("Keycloak has ended:\n" + Files.readString(log));
      }

      try {
        Thread.sleep(200);
      } catch (InterruptedException e) {
        close();
        throw new IOException("interrupted", e);
      }
    }
  }

  /** Runs one of {@link ProviderCases}. Returns "passed", or what went wrong. */
  String run(String name) throws IOException, InterruptedException {
    return send(request("/cases/" + name)).body();
  }

  private HttpRequest.Builder request(String path) {
    return HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + "/realms/shop" + path));
  }

  private HttpResponse<String> send(HttpRequest.Builder request)
      throws IOException, InterruptedException {
    return http.send(request.build(), BodyHandlers.ofString());
  }

  /** Stops Keycloak. The signal reaches the JVM directly, because kc.sh starts it with exec. */
  @Override
  public void close() {
    process.destroy();
    process.onExit().join();
  }
}

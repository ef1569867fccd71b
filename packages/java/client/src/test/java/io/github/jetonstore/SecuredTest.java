package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests a node that requires TLS and authentication. */
@Timeout(120)
@EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
class SecuredTest {
  private static final String SETTINGS =
      """
      client_tls = "require"
      client_tls_certificate = "FOLDER/node/cert.pem"
      client_tls_key = "FOLDER/node/key.pem"
      client_tls_authorities = "FOLDER/node/ca.pem"
      access_control = true
      access_operators = ["admin.example.com"]
      """;

  @TempDir private Path folder;

  @Test
  void callersAuthenticateWithCertificateOrApiKey() throws Exception {
    jeton(Map.of(), "pki", "authority");
    jeton(Map.of(), "pki", "node", "node.example.com", "127.0.0.1", "--to", "node");
    jeton(Map.of(), "pki", "client", "admin.example.com", "--to", "admin");
    Path config = folder.resolve("jeton.toml");
    Files.writeString(config, SETTINGS.replace("FOLDER", folder.toString()));
    String address = freeAddress();
    String peer = freeAddress();
    Process node =
        command(
                Map.of("JETON_ENDS_WITH_STDIN", "1"),
                List.of(
                    "server",
                    "--config",
                    config.toString(),
                    "--data-dir",
                    folder.resolve("data").toString(),
                    "--client-listen",
                    address,
                    "--peer-listen",
                    peer,
                    "--bootstrap-expect",
                    "1",
                    "--join",
                    peer))
            .start();

    try {
      Path admin = folder.resolve("admin");
      Map<String, String> operator =
          Map.of(
              "JETON_ENDPOINTS", address,
              "JETON_TLS_CA", admin.resolve("ca.pem").toString(),
              "JETON_TLS_CERT", admin.resolve("cert.pem").toString(),
              "JETON_TLS_KEY", admin.resolve("key.pem").toString());

      while (run(operator, "tenant", "create", "acme") != 0) {
        assertTrue(node.isAlive(), "the node has ended");
      }
      Path key = folder.resolve("web.key");
      jeton(operator, "access", "grant", "web", "auth-server", "--tenant", "acme");
      jeton(
          operator,
          "access",
          "grant",
          "other",
          "auth-server",
          "--tenant",
          "acme",
          "--certificate",
          "admin.example.com");
      jeton(operator, "access", "key", "add", "web", "--to", key.toString());

      Tls trust = Tls.trusting(admin.resolve("ca.pem"));
      try (JetonClient client = clientBuilder(address).tls(trust).apiKeyFile(key).build()) {
        client.tenant("acme").tokens().issue(new NewFamily("alice", "web")).orElseThrow();
      }

      Tls certified = trust.withCertificate(admin.resolve("cert.pem"), admin.resolve("key.pem"));
      try (JetonClient client = clientBuilder(address).tls(certified).build()) {
        assertTrue(client.tenant("acme").position() > 0);
      }
      assertEquals("UNAUTHENTICATED", reason(clientBuilder(address).tls(trust)));
      // Without the CA, no node is trusted.
      reason(JetonClient.builder("https://" + address).timeout(Duration.ofSeconds(1)));
    } finally {
      node.destroyForcibly().waitFor();
    }
  }

  private static JetonClient.Builder clientBuilder(String address) {
    Duration timeout = Duration.ofSeconds(30);
    return JetonClient.builder(address).timeout(timeout).connectTimeout(timeout);
  }

  private static String reason(JetonClient.Builder builder) {
    try (JetonClient client = builder.build()) {
      Tenant tenant = client.tenant("acme");
      return assertThrows(JetonException.class, tenant::position).reason();
    }
  }

  private static String freeAddress() throws IOException {
    try (ServerSocket socket = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
      return "127.0.0.1:" + socket.getLocalPort();
    }
  }

  private ProcessBuilder command(Map<String, String> environment, List<String> arguments) {
    List<String> command = new ArrayList<>(List.of(System.getenv("JETON")));
    command.addAll(arguments);
    ProcessBuilder process = new ProcessBuilder(command).directory(folder.toFile());
    process.environment().keySet().removeIf(name -> name.startsWith("JETON"));
    process.environment().putAll(environment);
    return process
        .redirectErrorStream(true)
        .redirectOutput(ProcessBuilder.Redirect.appendTo(folder.resolve("log").toFile()));
  }

  private int run(Map<String, String> environment, String... arguments) throws Exception {
    return command(environment, List.of(arguments)).start().waitFor();
  }

  private void jeton(Map<String, String> environment, String... arguments) throws Exception {
    int code = run(environment, arguments);
    assertEquals(0, code, () -> read(folder.resolve("log")));
  }

  private static String read(Path file) {
    try {
      return Files.readString(file);
    } catch (IOException e) {
      return e.toString();
    }
  }
}

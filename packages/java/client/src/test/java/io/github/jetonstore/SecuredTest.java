package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests a node that requires TLS and authentication. */
@Timeout(120)
@EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
class SecuredTest {
  @TempDir private Path folder;

  @Test
  void callersAuthenticateWithCertificateOrApiKey() throws Exception {
    try (DevProcess dev = new DevProcess(List.of("--tls", "--set=access_control=true"))) {
      Path key = folder.resolve("web.key");
      runAsOperator(dev, "tenant", "create", "acme");
      runAsOperator(dev, "access", "grant", "web", "auth-server", "--tenant", "acme");
      runAsOperator(dev, "access", "key", "add", "web", "--to", key.toString());

      String address = address(dev);
      Tls trust = Tls.trusting(dev.file("tls_ca"));
      try (JetonClient client = clientBuilder(address).tls(trust).apiKeyFile(key).build()) {
        client.tenant("acme").tokens().issue(new NewFamily("alice", "web")).orElseThrow();
      }

      Tls certified = trust.withCertificate(dev.file("tls_cert"), dev.file("tls_key"));
      try (JetonClient client = clientBuilder(address).tls(certified).build()) {
        assertTrue(client.tenant("acme").position() > 0);
      }
      assertEquals("UNAUTHENTICATED", reason(clientBuilder(address).tls(trust)));
      // Without the CA, no node is trusted.
      reason(JetonClient.builder("https://" + address).timeout(Duration.ofSeconds(1)));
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

  private static String address(DevProcess dev) {
    return dev.nodes().get(0).text("address");
  }

  private static void runAsOperator(DevProcess dev, String... arguments) throws Exception {
    ProcessBuilder command = DevProcess.jeton(arguments);
    command.environment().put("JETON_ENDPOINTS", address(dev));
    command.environment().put("JETON_TLS_CA", dev.file("tls_ca").toString());
    command.environment().put("JETON_TLS_CERT", dev.file("tls_cert").toString());
    command.environment().put("JETON_TLS_KEY", dev.file("tls_key").toString());

    Process process = command.start();
    if (process.waitFor() != 0) {
      throw DevProcess.failure(process);
    }
  }
}

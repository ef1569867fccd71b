package io.github.jetonstore.spring;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * Settings of the connection to Jeton.
 *
 * @param endpoints client addresses of the nodes, host:port
 * @param tenant the tenant
 * @param secret the secret that encrypts stored authorizations: the output of "openssl rand -base64
 *     32", the same for all instances
 * @param otherSecrets secrets that are used only for reading. During a rotation, list the new
 *     secret here before the switch, and the old secret after it
 * @param sslBundle the SSL bundle that encrypts connections
 * @param apiKey the client's API key
 * @param apiKeyFile the file with the API key
 * @param timeout how long a call may take, with all retries
 * @param grace how long a spent refresh token can still be exchanged. The default is the tenant's
 *     setting
 * @param checkAccessTokens whether this resource server rejects revoked access tokens
 */
@ConfigurationProperties("jeton")
public record JetonProperties(
    @DefaultValue("127.0.0.1:7401") List<String> endpoints,
    @DefaultValue("default") String tenant,
    String secret,
    @DefaultValue List<String> otherSecrets,
    String sslBundle,
    String apiKey,
    Path apiKeyFile,
    @DefaultValue("5s") Duration timeout,
    Duration grace,
    @DefaultValue("false") boolean checkAccessTokens) {

  /** Returns a description that contains no secrets. */
  @Override
  public String toString() {
    return "JetonProperties(endpoints=" + endpoints + ", tenant=" + tenant + ", …)";
  }
}

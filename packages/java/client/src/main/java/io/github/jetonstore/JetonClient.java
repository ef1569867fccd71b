package io.github.jetonstore;

import io.github.jetonstore.Nodes.PreferLeader;
import java.net.URI;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;

/**
 * A client of one cluster. Use one for the whole process, from any number of threads: it keeps
 * connections, and goes to another node if one fails.
 *
 * <pre>{@code
 * try (JetonClient client = JetonClient.connect("127.0.0.1:7401")) {
 *   Tenant tenant = client.tenant("default").strict();
 *   RefreshToken first = tenant.tokens().issue(new NewFamily("alice", "web")).orElseThrow().token();
 * }
 * }</pre>
 */
public final class JetonClient implements AutoCloseable {
  private final Caller caller;
  private final Duration timeout;

  private JetonClient(Caller caller, Duration timeout) {
    this.caller = caller;
    this.timeout = timeout;
  }

  /**
   * A client with default settings. Name all nodes, as {@code host:port}. It connects when called.
   */
  public static JetonClient connect(String... endpoints) {
    return builder(endpoints).build();
  }

  /** A client with your settings. Endpoints may also be one text with commas between them. */
  public static Builder builder(String... endpoints) {
    return new Builder(endpoints);
  }

  /** The operations of one tenant. New programs use its {@link Tenant#strict} form. */
  public Tenant tenant(String name) {
    Objects.requireNonNull(name, "name");
    return new Tenant(new Scope(caller, name, false, timeout, null, null));
  }

  /** The level that is in force in the cluster: the features that all its members have. */
  public long level() {
    byte[] empty = {'{', '}'};
    var status = new Caller.Call(Nodes.STATUS, true, timeout.toMillis(), 0, age -> empty);
    return caller.call(status).number("level");
  }

  /**
   * Waits until its vaults have stored the refreshes that they have begun, and then ends all calls
   * and watches. Locks that it still holds end by themselves.
   */
  @Override
  public void close() {
    caller.close();
  }

  /** Settings of a client. */
  public static final class Builder {
    private final List<String> endpoints;
    private Duration timeout = Duration.ofSeconds(5);
    private Duration connectTimeout = Duration.ofSeconds(1);
    private Duration attemptTimeout = Duration.ofSeconds(3);
    private PreferLeader preferLeader = PreferLeader.IF_NEAR;
    private boolean onlyEndpoints;
    private Tls tls;
    private SSLContext context;
    private String apiKey;
    private Path apiKeyFile;

    private Builder(String... endpoints) {
      this.endpoints =
          Arrays.stream(endpoints)
              .flatMap(text -> Stream.of(text.split(",")))
              .map(String::strip)
              .filter(text -> !text.isEmpty())
              .toList();
    }

    /** How long a call may take, with all retries: at most 10 minutes. Default: 5 s. */
    public Builder timeout(Duration timeout) {
      this.timeout = Caller.checked("timeout", timeout);
      return this;
    }

    /** How long a node may take to accept a connection. Default: 1 s. */
    public Builder connectTimeout(Duration connectTimeout) {
      this.connectTimeout = Caller.checked("connectTimeout", connectTimeout);
      return this;
    }

    /** How long the first attempt may take before another node is tried. Default: 3 s. */
    public Builder attemptTimeout(Duration attemptTimeout) {
      this.attemptTimeout = Caller.checked("attemptTimeout", attemptTimeout);
      return this;
    }

    /**
     * Whether to use the leader, if it is an endpoint: {@code true} however far away it is, {@code
     * false} never on purpose. By default, the client uses the leader only if it is near.
     */
    public Builder preferLeader(boolean preferLeader) {
      this.preferLeader = preferLeader ? PreferLeader.ALWAYS : PreferLeader.NEVER;
      return this;
    }

    /**
     * Whether to use no other members than the endpoints, as behind address translation. Default:
     * {@code false}.
     */
    public Builder onlyEndpoints(boolean onlyEndpoints) {
      this.onlyEndpoints = onlyEndpoints;
      return this;
    }

    /** Encrypts, with these files. Endpoints with {@code https://} need no files. */
    public Builder tls(Tls tls) {
      this.tls = Objects.requireNonNull(tls, "tls");
      return this;
    }

    /** Encrypts, as your application does elsewhere. */
    public Builder tls(SSLContext context) {
      this.context = Objects.requireNonNull(context, "context");
      return this;
    }

    /** The client's API key. It is sent only over TLS or within this machine. */
    public Builder apiKey(String apiKey) {
      this.apiKey = Objects.requireNonNull(apiKey, "apiKey");
      return this;
    }

    /** The file with the API key. A new key in it needs no restart. */
    public Builder apiKeyFile(Path apiKeyFile) {
      this.apiKeyFile = Objects.requireNonNull(apiKeyFile, "apiKeyFile");
      return this;
    }

    /**
     * The client. It connects when called.
     *
     * @throws IllegalArgumentException if a setting is wrong
     */
    public JetonClient build() {
      if (endpoints.isEmpty()) {
        throw new IllegalArgumentException("no endpoints: give the nodes' addresses, host:port");
      }
      boolean isSecure = endpoints.stream().anyMatch(Endpoint::isSecure);
      if (isSecure && tls == null && context == null) {
        tls = new Tls(null, null, null);
      }
      boolean encrypted = tls != null || context != null;
      List<URI> nodes =
          endpoints.stream().map(text -> Endpoint.of(text, encrypted)).distinct().toList();
      if (tls != null && context != null || apiKey != null && apiKeyFile != null) {
        throw new IllegalArgumentException("give one tls, and one API key or its file");
      }
      Credentials credentials = new Credentials(tls, context, apiKey, apiKeyFile);
      if (!nodes.stream().allMatch(credentials::maySendTo)) {
        throw new IllegalArgumentException("the API key would be sent unencrypted: set tls, too");
      }
      Transport transport = new Transport(credentials, connectTimeout);
      Nodes all = new Nodes(nodes, preferLeader, onlyEndpoints, transport);
      return new JetonClient(new Caller(all, attemptTimeout), timeout);
    }
  }
}

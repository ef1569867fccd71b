package io.github.jetonstore;

import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Client addresses of nodes, in the one form in which they are compared. */
final class Endpoint {
  private static final Pattern ADDRESS =
      Pattern.compile(
          "(?:(https?)://)?(\\[[0-9a-f:.%]+\\]|[^\\s:/?#@\\[\\]]+):([0-9]{1,5})/?",
          Pattern.CASE_INSENSITIVE);

  private Endpoint() {}

  /** Whether an address asks for encryption. */
  static boolean isSecure(String address) {
    return address.toLowerCase(Locale.ROOT).startsWith("https:");
  }

  /** Reads {@code host:port}, with or without its scheme. */
  static URI of(String address, boolean encrypted) {
    Matcher parts = ADDRESS.matcher(address.strip());
    if (!parts.matches() || Integer.parseInt(parts.group(3)) > 65_535) {
      throw new IllegalArgumentException(
          "the endpoint '" + address + "' is no address: write host:port, and IPv6 in brackets");
    }
    String scheme = encrypted ? "https" : "http";
    if (parts.group(1) != null && !parts.group(1).equalsIgnoreCase(scheme)) {
      throw new IllegalArgumentException(
          "the endpoint '%s' has another scheme than %s: TLS is for all of them, or none"
              .formatted(address, scheme));
    }
    String host = parts.group(2).toLowerCase(Locale.ROOT);
    return URI.create(scheme + "://" + host + ":" + Integer.parseInt(parts.group(3)));
  }

  /** Whether an address is on this machine: there a key passes no network. */
  static boolean isLocal(URI endpoint) {
    return endpoint.getAuthority().matches("(localhost|\\[::1\\]|127(\\.[0-9]+){3}):[0-9]+");
  }

  /**
   * The endpoint as the JDK's HTTP client accepts it. That rejects names such as Docker Compose's
   * {@code auth_jeton_1}, so it gets their present IP address.
   */
  static URI resolved(URI endpoint) throws UnknownHostException {
    if (endpoint.getHost() != null) {
      return endpoint;
    }
    if (isSecure(endpoint.toString())) {
      // A check of the IP address instead would trust whatever the name server reports.
      throw new UnknownHostException(
          "Java checks no certificate for a host with an underscore: use an alias");
    }
    String[] hostAndPort = endpoint.getAuthority().split(":");
    String ip = InetAddress.getByName(hostAndPort[0]).getHostAddress();
    return of((ip.contains(":") ? "[" + ip + "]" : ip) + ":" + hostAndPort[1], false);
  }
}

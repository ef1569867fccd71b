package io.github.jetonstore;

/** Who presents a refresh token, and what that client has proved. */
public final class RefreshContext extends Request<RefreshContext> {
  boolean adopts;

  /** The client that presents it: another client's token is refused. */
  public RefreshContext(String client) {
    with("client", client);
  }

  /** Thumbprint of a DPoP key that the client has proved to hold (RFC 9449). */
  public RefreshContext jkt(String jkt) {
    return withMember("binding", "jkt", jkt);
  }

  /** Thumbprint of the client's certificate (RFC 8705). */
  public RefreshContext certificateThumbprint(String thumbprint) {
    return withMember("binding", "x5tS256", thumbprint);
  }

  /** Where the request came from. It appears in events, and decides nothing. */
  public RefreshContext device(String device) {
    return withMember("origin", "device", device);
  }

  /** The address that the request came from. It appears in events, and decides nothing. */
  public RefreshContext ip(String ip) {
    return withMember("origin", "ip", ip);
  }

  /**
   * If another caller has rotated an opaque token: keep your own successor, which becomes as valid
   * as that caller's. For frameworks that generate tokens before they ask.
   */
  public RefreshContext adopt() {
    adopts = true;
    return this;
  }
}

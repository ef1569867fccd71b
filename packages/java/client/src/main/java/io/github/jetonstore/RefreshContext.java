package io.github.jetonstore;

/** The OAuth client that presents a refresh token, and its proof of possession. */
public final class RefreshContext extends Request<RefreshContext> {
  boolean adopts;

  /**
   * Creates the context for an OAuth client. Tokens of other clients are refused.
   *
   * @param client the OAuth client's id
   */
  public RefreshContext(String client) {
    with("client", client);
  }

  /**
   * Sets the DPoP key whose possession the client has proved (RFC 9449).
   *
   * @param jkt the key's JWK thumbprint
   * @return this object, for chaining
   */
  public RefreshContext jkt(String jkt) {
    return withMember("binding", "jkt", jkt);
  }

  /**
   * Sets the certificate that the client has presented (RFC 8705).
   *
   * @param thumbprint the certificate's SHA-256 thumbprint
   * @return this object, for chaining
   */
  public RefreshContext certificateThumbprint(String thumbprint) {
    return withMember("binding", "x5tS256", thumbprint);
  }

  /**
   * Records the requesting device in events. It doesn't affect the decision.
   *
   * @param device the device's id
   * @return this object, for chaining
   */
  public RefreshContext device(String device) {
    return withMember("origin", "device", device);
  }

  /**
   * Records the request's IP address in events. It doesn't affect the decision.
   *
   * @param ip the IP address
   * @return this object, for chaining
   */
  public RefreshContext ip(String ip) {
    return withMember("origin", "ip", ip);
  }

  /**
   * Makes the successor that you pass to a refresh valid even if another caller has already rotated
   * the presented opaque token. By default, you would receive that caller's successor instead. Use
   * this option with frameworks that generate tokens before they call the store.
   *
   * @return this object, for chaining
   */
  public RefreshContext adopt() {
    adopts = true;
    return this;
  }
}

package io.github.jetonstore.spring;

import java.io.Serializable;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;

/**
 * Records how an authorization was read. It travels as an attribute, which Spring's builders copy,
 * and is removed before the authorization is stored.
 *
 * <p>All instances are equal, so that they don't affect the equality of authorizations.
 */
final class ReadMark implements Serializable {
  private static final long serialVersionUID = 1L;
  private static final String ATTRIBUTE = ReadMark.class.getName();

  /**
   * The kind of value by which an authorization was looked up. It determines which records are
   * replaced when the authorization is saved.
   */
  enum By {
    /**
     * The authorization was looked up by its id, or by a single-use value such as an authorization
     * code or a {@code state}.
     */
    ID,
    /**
     * The authorization was looked up by an access token. Each access token is stored in a separate
     * record.
     */
    ACCESS_TOKEN,
    /**
     * The authorization was looked up by a refresh token, which many requests may present at once.
     */
    REFRESH_TOKEN,
    /**
     * The authorization was looked up by an ID token, and was rebuilt from that token's {@link
     * LogoutHint}.
     */
    LOGOUT_HINT
  }

  final By by;

  /** The cluster's position at which the authorization was read. */
  final long position;

  /**
   * The version of the authorization's record. Each save updates this field, so that saving the
   * same object again passes the version check.
   */
  long version;

  /**
   * The refresh token by which the authorization was looked up. After any other lookup, it is the
   * authorization's newest refresh token, or null if there is none.
   */
  String refreshToken;

  /** Whether the authorization was stored with an access token. */
  boolean hasAccessToken;

  /** The origin position of the authorization's record, or 0 if it has not been stored. */
  long origin;

  /** The family id, which is also the key of the authorization's record. */
  final String family;

  ReadMark(By by, long position, long version, String refreshToken, String family) {
    this.by = by;
    this.position = position;
    this.version = version;
    this.refreshToken = refreshToken;
    this.family = family;
  }

  /** Returns an authorization's read state, or null if it was not read through this service. */
  static ReadMark of(OAuth2Authorization authorization) {
    return authorization.getAttribute(ATTRIBUTE);
  }

  OAuth2Authorization.Builder addTo(OAuth2Authorization.Builder authorization) {
    return authorization.attribute(ATTRIBUTE, this);
  }

  static OAuth2Authorization without(OAuth2Authorization authorization) {
    return OAuth2Authorization.from(authorization).attributes(all -> all.remove(ATTRIBUTE)).build();
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof ReadMark;
  }

  @Override
  public int hashCode() {
    return 0;
  }

  /** Returns a description that contains no secrets. */
  @Override
  public String toString() {
    return "ReadMark(…)";
  }
}

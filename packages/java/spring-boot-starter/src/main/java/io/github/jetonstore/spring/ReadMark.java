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
   * The key by which the authorization was found, which determines the records that a save
   * replaces.
   */
  enum By {
    /** The authorization's id, or a single-use value such as a code or a state. */
    ID,
    /** An access token, which has a record of its own. */
    ACCESS_TOKEN,
    /** A refresh token, perhaps one that many callers present at once. */
    REFRESH_TOKEN,
    /** An ID token of which only a {@link LogoutHint} is left. */
    LOGOUT_HINT
  }

  final By by;

  /** The position of the read. */
  final long position;

  /** The record's version. Each save updates it, so that the authorization can be saved again. */
  long version;

  /** The refresh token that was presented, or else the newest one, or null. */
  String refreshToken;

  /** Whether the authorization was stored with an access token. */
  boolean hasAccessToken;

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

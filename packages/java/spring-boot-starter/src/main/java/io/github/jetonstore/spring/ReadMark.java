package io.github.jetonstore.spring;

import java.io.Serializable;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;

/**
 * How an authorization was read. Spring passes authorizations through builders that copy
 * attributes, so this travels as one of them until it is saved. It is never stored.
 *
 * <p>It is not part of what the authorization says: all marks are equal.
 */
final class ReadMark implements Serializable {
  private static final long serialVersionUID = 1L;
  private static final String ATTRIBUTE = ReadMark.class.getName();

  /** What it was found by: this decides what a save replaces. */
  enum By {
    /** Its id, or something that is used once: a code, or a state. */
    ID,
    /** An access token, which has a record of its own. */
    ACCESS_TOKEN,
    /** A refresh token, perhaps one that many callers present at once. */
    REFRESH_TOKEN,
    /** An ID token of which only a {@link LogoutHint} is left. */
    LOGOUT_HINT
  }

  final By by;

  /** Everything up to this position was seen. */
  final long position;

  /** The record's version. It follows saves, so that an authorization can be saved again. */
  long version;

  /** The refresh token that was presented, or else the newest one. Null: there was none. */
  String refreshToken;

  /** Whether it was stored with an access token. */
  boolean hasAccessToken;

  /** The id of its family, which is also the key of its record. */
  final String family;

  ReadMark(By by, long position, long version, String refreshToken, String family) {
    this.by = by;
    this.position = position;
    this.version = version;
    this.refreshToken = refreshToken;
    this.family = family;
  }

  /** The mark of an authorization; null if it is new, or was made without this service. */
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

  /** It may hold a token. */
  @Override
  public String toString() {
    return "ReadMark(…)";
  }
}

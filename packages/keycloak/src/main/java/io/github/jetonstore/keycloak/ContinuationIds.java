package io.github.jetonstore.keycloak;

import java.util.concurrent.ThreadLocalRandom;

/**
 * Names the Jeton sessions that continue a sid: the sid, {@code ~} and eight characters.
 *
 * <p>To spare a sid, the cluster reads only its first 64 continuations in the order of their ids,
 * including the ended ones. So the active ones must sort first: online before offline, and newer
 * before older.
 */
final class ContinuationIds {
  private static final int SUFFIX_LENGTH = 8;
  private static final int RADIX = 36;

  // A suffix has one digit for the kind, five that count the minutes down, and two random digits.
  private static final long MINUTE_VALUES = (long) Math.pow(RADIX, 5);
  private static final long RANDOM_VALUES = RADIX * RADIX;

  private ContinuationIds() {}

  /** Returns an id for a new continuation. If it is taken, the write conflicts and is retried. */
  static String create(UserSessionData login) {
    long kind = login.offline ? 2 : 1;
    long order = kind * MINUTE_VALUES + Math.floorMod(-Entity.now() / 60, MINUTE_VALUES);
    long suffix = order * RANDOM_VALUES + ThreadLocalRandom.current().nextLong(RANDOM_VALUES);
    return login.id + "~" + Long.toString(suffix, RADIX);
  }

  /** Returns the sid that a session continues, or the session's own id if it is no continuation. */
  static String sidOf(String session) {
    int separator = session.length() - SUFFIX_LENGTH - 1;
    return separator > 0 && session.charAt(separator) == '~'
        ? session.substring(0, separator)
        : session;
  }
}

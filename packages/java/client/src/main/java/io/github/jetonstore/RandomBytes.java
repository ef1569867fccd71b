package io.github.jetonstore;

import java.security.SecureRandom;

/** Generates random secrets, nonces and ids. */
final class RandomBytes {
  private static final SecureRandom RANDOM = new SecureRandom();

  private RandomBytes() {}

  static byte[] generate(int count) {
    byte[] bytes = new byte[count];
    RANDOM.nextBytes(bytes);
    return bytes;
  }
}

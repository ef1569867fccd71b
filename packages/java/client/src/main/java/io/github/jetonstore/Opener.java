package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;

/** Opens a sealed value: see {@link Records#seal}. */
public final class Opener {
  private final byte[] secret;

  Opener(byte[] secret) {
    this.secret = secret;
  }

  /** A key that nobody can guess. For one that could be guessed, use {@link Pepper#opener}. */
  public static Opener of(String key) {
    return new Opener(Hashes.strictUtf8(key));
  }

  byte[] expose() {
    return secret;
  }

  /** Doesn't print the key. */
  @Override
  public String toString() {
    return "Opener(…)";
  }
}

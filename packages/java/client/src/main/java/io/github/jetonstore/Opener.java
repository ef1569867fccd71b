package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;

/** A key that decrypts a value encrypted by {@link Records#seal}. */
public final class Opener {
  private final byte[] secret;

  Opener(byte[] secret) {
    this.secret = secret;
  }

  /**
   * {@return a decryption key made from a secret that can't be guessed} For guessable secrets, use
   * {@link Pepper#opener}.
   *
   * @param key the secret key
   * @throws IllegalArgumentException if the key has an unpaired surrogate
   */
  public static Opener of(String key) {
    return new Opener(Hashes.strictUtf8(key));
  }

  byte[] expose() {
    return secret;
  }

  /** Returns a description that contains no secrets. */
  @Override
  public String toString() {
    return "Opener(…)";
  }
}

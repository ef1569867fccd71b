package io.github.jetonstore.sealing;

import static io.github.jetonstore.sealing.Hashes.join;
import static io.github.jetonstore.sealing.Hashes.u64;
import static io.github.jetonstore.sealing.Hashes.utf8;
import static io.github.jetonstore.sealing.Hashes.withLength;

import java.util.Arrays;
import java.util.Optional;
import java.util.function.IntFunction;

/**
 * Encrypts a successor token or a single flight's result, so that the cluster can't read it. The
 * manual's page on seals specifies the layout:
 *
 * <pre>version │ nonce (24) │ XChaCha20-Poly1305(HKDF(secret, context, purpose), aad, content)
 * </pre>
 *
 * <p>A nonce must never be used twice under one key: it is 24 random bytes.
 */
public final class Seal {
  private final byte version;
  private final byte[] key;
  private final byte[] aad;

  private Seal(int version, String purpose, byte[] secret, byte[] context, byte[] aad) {
    this.version = (byte) version;
    this.key = Hashes.derive(secret, context, purpose);
    this.aad = aad;
  }

  /**
   * Returns the seal for a native token's successor. The arguments describe the presented token.
   */
  public static Seal ofNative(
      String tenant, byte[] family, long generation, String client, byte[] secret) {
    byte[] context = join(withLength(tenant), family, u64(generation));
    return new Seal(1, "jeton/seal/1", secret, context, join(context, withLength(client)));
  }

  /** Returns the seal for the successor of the opaque token {@code presented}. */
  public static Seal ofOpaque(String tenant, String client, String presented) {
    byte[] context = join(withLength(tenant), Hashes.truncatedSha256(utf8(presented)));
    byte[] aad = join(context, withLength(client));
    return new Seal(2, "jeton/seal/2", utf8(presented), context, aad);
  }

  /**
   * Returns the seal that encrypts the result that one lock holder computes for all concurrent
   * callers (single flight).
   */
  public static Seal ofFlight(String tenant, String lock, long fence, byte[] secret) {
    byte[] context = join(withLength(tenant), withLength(lock));
    return new Seal(1, "jeton/flight/1", secret, context, join(context, u64(fence)));
  }

  /** Encrypts the content. {@code random} returns the requested number of bytes. */
  public byte[] seal(byte[] content, IntFunction<byte[]> random) {
    return join(new byte[] {version}, XChaCha20Poly1305.encrypt(key, aad, content, random));
  }

  /**
   * Decrypts the content. Returns empty if it was altered, or has another context, secret or
   * version.
   */
  public Optional<byte[]> open(byte[] sealed) {
    if (sealed.length == 0 || sealed[0] != version) {
      return Optional.empty();
    }
    return XChaCha20Poly1305.decrypt(key, aad, Arrays.copyOfRange(sealed, 1, sealed.length));
  }
}

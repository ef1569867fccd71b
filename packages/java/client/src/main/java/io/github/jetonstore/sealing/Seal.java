package io.github.jetonstore.sealing;

import static io.github.jetonstore.sealing.Hashes.join;
import static io.github.jetonstore.sealing.Hashes.u64;
import static io.github.jetonstore.sealing.Hashes.utf8;
import static io.github.jetonstore.sealing.Hashes.withLength;

import java.util.Arrays;
import java.util.Optional;
import java.util.function.IntFunction;

/**
 * How a successor, or the result of a single flight, travels through the store without the store
 * being able to read it. The manual's page on seals has the layout:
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

  /** Of a native token's successor: family, generation and secret are the presented token's. */
  public static Seal ofNative(
      String tenant, byte[] family, long generation, String client, byte[] secret) {
    byte[] context = join(withLength(tenant), family, u64(generation));
    return new Seal(1, "jeton/seal/1", secret, context, join(context, withLength(client)));
  }

  /** Of an opaque token's successor: {@code presented} is the text of the presented token. */
  public static Seal ofOpaque(String tenant, String client, String presented) {
    byte[] context = join(withLength(tenant), Hashes.firstHalf(utf8(presented)));
    byte[] aad = join(context, withLength(client));
    return new Seal(2, "jeton/seal/2", utf8(presented), context, aad);
  }

  /** Of the result of a single flight. */
  public static Seal ofFlight(String tenant, String lock, long fence, byte[] secret) {
    byte[] context = join(withLength(tenant), withLength(lock));
    return new Seal(1, "jeton/flight/1", secret, context, join(context, u64(fence)));
  }

  /** Seals {@code content}. {@code random} draws so many bytes. */
  public byte[] seal(byte[] content, IntFunction<byte[]> random) {
    return join(new byte[] {version}, XChaCha20Poly1305.encrypt(key, aad, content, random));
  }

  /** The content; empty if it was changed, or sealed for another place, secret or version. */
  public Optional<byte[]> open(byte[] sealed) {
    if (sealed.length == 0 || sealed[0] != version) {
      return Optional.empty();
    }
    return XChaCha20Poly1305.decrypt(key, aad, Arrays.copyOfRange(sealed, 1, sealed.length));
  }
}

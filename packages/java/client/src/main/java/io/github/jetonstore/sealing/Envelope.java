package io.github.jetonstore.sealing;

import static io.github.jetonstore.sealing.Hashes.join;
import static io.github.jetonstore.sealing.Hashes.withLength;
import static io.github.jetonstore.sealing.XChaCha20Poly1305.NONCE_BYTES;
import static io.github.jetonstore.sealing.XChaCha20Poly1305.TAG_BYTES;
import static io.github.jetonstore.sealing.XChaCha20Poly1305.decrypt;
import static io.github.jetonstore.sealing.XChaCha20Poly1305.encrypt;

import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.function.IntFunction;

/**
 * Envelope encryption of a record's value.
 *
 * <pre>
 * wrap  = nonce (24) │ XChaCha20-Poly1305(HKDF(opener, context), context, data key)     72 bytes
 * value = 1 │ count │ wrap × count │ nonce (24) │ XChaCha20-Poly1305(data key, context, value)
 * </pre>
 *
 * <p>A random data key seals one value, and is wrapped once for each key that has to open it.
 */
public final class Envelope {
  private static final byte VERSION = 1;
  private static final String PURPOSE = "jeton/record/1";
  private static final int KEY_BYTES = 32;
  private static final int WRAP_BYTES = NONCE_BYTES + KEY_BYTES + TAG_BYTES;

  /**
   * The maximum number of keys that can decrypt one value: one for the record's primary key, and
   * one for each index key.
   */
  private static final int OPENERS_MAX = 9;

  private final byte[] context;

  /** Creates an envelope that is bound to one tenant, kind and key digest. */
  public Envelope(String tenant, String kind, byte[] key) {
    this.context = join(withLength(tenant), withLength(kind), key);
  }

  /**
   * Encrypts a value so that any one of the secrets in {@code openers} can decrypt it. {@code
   * random} returns the requested number of random bytes.
   */
  public byte[] seal(byte[] value, List<byte[]> openers, IntFunction<byte[]> random) {
    if (openers.isEmpty() || openers.size() > OPENERS_MAX) {
      throw new IllegalArgumentException(openers.size() + " openers: give 1 to " + OPENERS_MAX);
    }
    byte[] dataKey = random.apply(KEY_BYTES);
    byte[] sealed = {VERSION, (byte) openers.size()};
    for (byte[] opener : openers) {
      sealed =
          join(sealed, encrypt(Hashes.derive(opener, context, PURPOSE), context, dataKey, random));
    }
    return join(sealed, encrypt(dataKey, context, value, random));
  }

  /**
   * Decrypts a value with the secret {@code opener}. Returns empty if the secret is wrong or the
   * value belongs to another record.
   */
  public Optional<byte[]> open(byte[] sealed, byte[] opener) {
    if (sealed.length < 2 || sealed[0] != VERSION) {
      return Optional.empty();
    }
    int valueAt = 2 + (sealed[1] & 0xff) * WRAP_BYTES;
    byte[] key = Hashes.derive(opener, context, PURPOSE);
    for (int at = 2; at < valueAt && valueAt < sealed.length; at += WRAP_BYTES) {
      Optional<byte[]> dataKey =
          decrypt(key, context, Arrays.copyOfRange(sealed, at, at + WRAP_BYTES));
      if (dataKey.isPresent()) {
        return decrypt(dataKey.get(), context, Arrays.copyOfRange(sealed, valueAt, sealed.length));
      }
    }
    return Optional.empty();
  }
}

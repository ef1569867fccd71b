package io.github.jetonstore.sealing;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.security.GeneralSecurityException;
import java.util.Arrays;
import java.util.Optional;
import java.util.function.IntFunction;
import javax.crypto.AEADBadTagException;
import javax.crypto.Cipher;
import javax.crypto.spec.IvParameterSpec;
import javax.crypto.spec.SecretKeySpec;

/**
 * XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha-03). The JDK has ChaCha20-Poly1305 with nonces of 12
 * bytes; HChaCha20 makes a key and a nonce for it from a nonce of 24 bytes.
 */
public final class XChaCha20Poly1305 {
  /** The length of a nonce. */
  public static final int NONCE_BYTES = 24;

  /** The length of the authentication tag that follows the ciphertext. */
  public static final int TAG_BYTES = 16;

  /** "expand 32-byte k" in four words. */
  private static final int[] CONSTANTS = {0x61707865, 0x3320646e, 0x79622d32, 0x6b206574};

  private XChaCha20Poly1305() {}

  /** Returns a random nonce, followed by the ciphertext and the tag. */
  static byte[] encrypt(byte[] key, byte[] aad, byte[] plain, IntFunction<byte[]> random) {
    byte[] nonce = random.apply(NONCE_BYTES);
    return Hashes.join(nonce, run(Cipher.ENCRYPT_MODE, key, nonce, aad, plain).orElseThrow());
  }

  /** Returns the plaintext, or empty if authentication fails. */
  static Optional<byte[]> decrypt(byte[] key, byte[] aad, byte[] sealed) {
    if (sealed.length < NONCE_BYTES + TAG_BYTES) {
      return Optional.empty();
    }
    byte[] content = Arrays.copyOfRange(sealed, NONCE_BYTES, sealed.length);
    return run(Cipher.DECRYPT_MODE, key, Arrays.copyOf(sealed, NONCE_BYTES), aad, content);
  }

  private static Optional<byte[]> run(
      int mode, byte[] key, byte[] nonce, byte[] aad, byte[] input) {
    byte[] subkey = hchacha20(key, Arrays.copyOf(nonce, 16));
    byte[] shortNonce = Hashes.join(new byte[4], Arrays.copyOfRange(nonce, 16, NONCE_BYTES));
    try {
      Cipher cipher = Cipher.getInstance("ChaCha20-Poly1305");
      cipher.init(mode, new SecretKeySpec(subkey, "ChaCha20"), new IvParameterSpec(shortNonce));
      cipher.updateAAD(aad);
      return Optional.of(cipher.doFinal(input));
    } catch (AEADBadTagException e) {
      return Optional.empty();
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException("the JDK lacks ChaCha20-Poly1305", e);
    }
  }

  /** Derives a 32-byte subkey from a key and the first 16 bytes of a nonce. */
  static byte[] hchacha20(byte[] key, byte[] nonce) {
    int[] state = Arrays.copyOf(CONSTANTS, 16);
    words(key).get(state, 4, 8);
    words(nonce).get(state, 12, 4);
    for (int round = 0; round < 10; round++) {
      for (int column = 0; column < 4; column++) {
        quarterRound(state, column, 4 + column, 8 + column, 12 + column);
      }

      quarterRound(state, 0, 5, 10, 15);
      quarterRound(state, 1, 6, 11, 12);
      quarterRound(state, 2, 7, 8, 13);
      quarterRound(state, 3, 4, 9, 14);
    }
    byte[] subkey = new byte[32];
    words(subkey).put(state, 0, 4).put(state, 12, 4);
    return subkey;
  }

  private static java.nio.IntBuffer words(byte[] bytes) {
    return ByteBuffer.wrap(bytes).order(ByteOrder.LITTLE_ENDIAN).asIntBuffer();
  }

  /** Applies the ChaCha quarter round to four words. */
  private static void quarterRound(int[] state, int a, int b, int c, int d) {
    state[a] += state[b];
    state[d] = Integer.rotateLeft(state[d] ^ state[a], 16);
    state[c] += state[d];
    state[b] = Integer.rotateLeft(state[b] ^ state[c], 12);
    state[a] += state[b];
    state[d] = Integer.rotateLeft(state[d] ^ state[a], 8);
    state[c] += state[d];
    state[b] = Integer.rotateLeft(state[b] ^ state[c], 7);
  }
}

package io.github.jetonstore.sealing;

import static io.github.jetonstore.Vectors.hex;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.Vectors;
import io.github.jetonstore.json.JsonObject;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;
import org.junit.jupiter.api.Test;

/** Tests that seals match those of the other client libraries byte for byte. */
class SealTest {
  private final JsonObject vectors = Vectors.read("seals.json");

  @Test
  void cipherMatchesStandardTestVectors() {
    for (JsonObject vector : vectors.objects("hchacha20")) {
      assertArrayEquals(
          hex(vector, "subkey"),
          XChaCha20Poly1305.hchacha20(hex(vector, "key"), hex(vector, "nonce")));
    }

    for (JsonObject vector : vectors.objects("xchacha20poly1305")) {
      assertArrayEquals(
          Hashes.join(hex(vector, "nonce"), hex(vector, "sealed")),
          XChaCha20Poly1305.encrypt(
              hex(vector, "key"),
              hex(vector, "aad"),
              hex(vector, "plain"),
              count -> hex(vector, "nonce")));
    }
  }

  @Test
  void nativeTokenSealsMatchTestVectors() {
    check(
        vectors.object("native"),
        vector ->
            Seal.ofNative(
                vector.text("tenant"),
                hex(vector, "family_id"),
                vector.number("generation"),
                vector.text("client"),
                hex(vector, "presented_secret")),
        vector -> hex(vector, "successor_secret"));
  }

  @Test
  void opaqueTokenSealsMatchTestVectors() {
    check(
        vectors.object("opaque"),
        vector ->
            Seal.ofOpaque(vector.text("tenant"), vector.text("client"), vector.text("presented")),
        vector -> Hashes.utf8(vector.text("successor")));
  }

  @Test
  void singleFlightSealsMatchTestVectors() {
    check(
        vectors.object("flight"),
        vector ->
            Seal.ofFlight(
                vector.text("tenant"),
                vector.text("lock"),
                vector.number("fence"),
                hex(vector, "secret")),
        vector -> hex(vector, "result"));
  }

  private static void check(
      JsonObject kind,
      Function<JsonObject, Seal> sealFactory,
      Function<JsonObject, byte[]> content) {
    List<JsonObject> vectors = kind.objects("vectors");
    for (JsonObject vector : vectors) {
      Seal seal = sealFactory.apply(vector);
      byte[] sealed = seal.seal(content.apply(vector), count -> hex(vector, "nonce"));
      assertArrayEquals(hex(vector, "seal"), sealed, vector.text("name"));
      assertArrayEquals(content.apply(vector), seal.open(sealed).orElseThrow());
    }

    assertTrue(vectors.size() > 1);
    for (JsonObject vector : kind.objects("must_not_open")) {
      Seal first = sealFactory.apply(vectors.get(0));
      assertTrue(first.open(hex(vector, "seal")).isEmpty(), vector.text("why"));
    }
  }

  @Test
  void recordEnvelopesMatchTestVectors() {
    List<JsonObject> records = vectors.object("record").objects("vectors");
    for (JsonObject vector : records) {
      List<byte[]> openers = new ArrayList<>();
      vector.objects("openers").forEach(opener -> openers.add(opener(opener)));
      byte[] sealed = envelope(vector).seal(hex(vector, "value"), openers, Vectors.random(vector));
      assertArrayEquals(hex(vector, "sealed"), sealed, vector.text("name"));

      for (byte[] opener : openers) {
        byte[] opened = envelope(vector).open(sealed, opener).orElseThrow();
        assertArrayEquals(hex(vector, "value"), opened);
      }
    }
    JsonObject first = records.get(0);
    for (JsonObject vector : vectors.object("record").objects("must_not_open")) {
      byte[] opener = opener(first.objects("openers").get(0));
      assertTrue(envelope(first).open(hex(vector, "sealed"), opener).isEmpty(), vector.text("why"));
    }
  }

  private static Envelope envelope(JsonObject vector) {
    return new Envelope(vector.text("tenant"), vector.text("kind"), hex(vector, "key"));
  }

  private static byte[] opener(JsonObject opener) {
    if (opener.has("bytes")) {
      return hex(opener, "bytes");
    }
    byte[] text = Hashes.utf8(opener.text("text"));
    return opener.has("pepper")
        ? Hashes.hmac(hex(opener, "pepper"), Hashes.utf8("open:"), text)
        : text;
  }
}

package io.github.jetonstore;

import static io.github.jetonstore.Vectors.hex;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.json.JsonObject;
import java.util.Base64;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Tests that tokens and digests match those of the other client libraries. */
class TokenTest {
  @Test
  void keysAndTokensRejectUnpairedSurrogates() {
    String text = "a text with 128 random bits";
    String half = text + "\ud83d";
    assertThrows(IllegalArgumentException.class, () -> Digest.of(half));
    assertThrows(IllegalArgumentException.class, () -> Opener.of(half));
    assertThrows(IllegalArgumentException.class, () -> Pepper.of(text).digest(half));
    assertThrows(IllegalArgumentException.class, () -> OpaqueToken.of(half));
    assertTrue(Token.parse(half).isEmpty());
    String whole = half + "\ude00";
    assertArrayEquals(Digest.of(whole).expose(), OpaqueToken.of(whole).digest());
  }

  @Test
  void nativeTokensAreReadAndWritten() {
    JsonObject vectors = Vectors.read("tokens.json");
    for (JsonObject vector : vectors.objects("native")) {
      RefreshToken token = RefreshToken.read(vector.text("text")).orElseThrow();
      assertEquals(vector.text("text"), token.expose());
      assertEquals(vector.text("family_id"), token.familyId());
      assertEquals(vector.number("generation"), token.generation());
      assertArrayEquals(hex(vector, "secret_digest"), token.toWireFormat().bytes("secretDigest"));

      RefreshToken rebuilt =
          RefreshToken.of(
              vector.text("tenant"),
              (int) vector.number("kid"),
              hex(vector, "family_id"),
              vector.number("generation"),
              hex(vector, "secret"),
              hex(vector, "mac"));
      assertEquals(token, rebuilt);
    }

    for (JsonObject vector : vectors.objects("malformed")) {
      assertTrue(RefreshToken.read(vector.text("text")).isEmpty(), vector.text("what"));
    }
  }

  @Test
  void digestsAndTenantTagsMatchTestVectors() {
    JsonObject vectors = Vectors.read("digests.json");
    for (JsonObject vector : vectors.objects("digest")) {
      assertArrayEquals(hex(vector, "digest"), Digest.of(vector.text("text")).expose());
    }

    for (JsonObject vector : vectors.objects("peppered")) {
      Pepper pepper = new Pepper(hex(vector, "pepper"));
      assertArrayEquals(hex(vector, "digest"), pepper.digest(vector.text("text")).expose());
    }
    for (JsonObject vector : vectors.objects("tenant_tag")) {
      assertArrayEquals(hex(vector, "tag"), RefreshToken.tenantTag(vector.text("tenant")));
    }
  }

  @Test
  void vaultFormatMatchesTestVectors() {
    JsonObject vector = Vectors.read("vault.json");
    byte[] secret = hex(vector, "secret");
    for (String purpose : List.of("names", "records", "flights")) {
      assertArrayEquals(
          hex(vector, purpose), new Pepper(secret).derive("jeton/vault/1/" + purpose));
    }

    Digest name = new Pepper(hex(vector, "names")).digest(vector.text("name"));
    assertEquals(vector.text("key"), name.hex());
    VaultEntry entry = VaultEntry.read(vector.text("text").getBytes(), Roots.NONE);
    assertEquals("a1", entry.tokens().accessToken());
    assertEquals(vector.text("text"), new String(entry.write()));
  }

  @Test
  void toStringHidesSecrets() {
    RefreshToken token = RefreshToken.of("acme", 1, new byte[16], 0, new byte[32], new byte[16]);
    OpaqueToken opaque = OpaqueToken.of("a text that is long enough");
    UpstreamTokens upstream = UpstreamTokens.of("a secret", java.time.Instant.EPOCH, "a secret");
    Pepper pepper = new Pepper(new byte[16]);
    for (Object secret :
        List.of(token, opaque, upstream, pepper, pepper.opener("key"), Digest.of("key"))) {
      String printed = String.valueOf(secret);
      assertTrue(printed.contains("(…"), printed);
      assertFalse(printed.contains("secret"), printed);
    }
  }

  @Test
  void aRandomOpaqueTokenNeverBeginsLikeANativeOne() {
    byte[] unlucky = Base64.getUrlDecoder().decode("jrt_" + "A".repeat(39));
    var draws = List.of(unlucky, new byte[32]).iterator();
    assertEquals("A".repeat(43), OpaqueToken.random(count -> draws.next()).expose());
  }
}

package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.time.Instant;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.Test;

class VaultEntryTest {
  @Test
  void storedAccessTokenWithExpiryTimeZeroCountsAsExpired() {
    byte[] text = "{\"accessToken\":\"a\",\"expiresAt\":0,\"fence\":\"1\"}".getBytes();
    assertFalse(VaultEntry.read(text, Roots.NONE).isUsable(""));
  }

  @Test
  void refreshTokenIsStoredEvenIfAnotherResponseFieldCannotBeSerialized() {
    Map<String, Object> rest = Map.of("at", Instant.EPOCH, "ratio", Float.NaN, "scope", "all");
    var tokens = new UpstreamTokens("a", Optional.empty(), Optional.of("r"), rest);
    VaultEntry read = VaultEntry.read(new VaultEntry(tokens, 1, Roots.NONE).write(), Roots.NONE);
    assertEquals(Optional.of("r"), read.tokens().refreshToken());
    assertEquals(Map.of("scope", "all"), read.tokens().rest());
  }
}

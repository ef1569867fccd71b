package io.github.jetonstore.keycloak;

import static io.github.jetonstore.keycloak.RefreshChain.TokenStatus.REPEATED;
import static io.github.jetonstore.keycloak.RefreshChain.TokenStatus.STOLEN;
import static io.github.jetonstore.keycloak.RefreshChain.TokenStatus.SUPERSEDED;
import static io.github.jetonstore.keycloak.RefreshChain.TokenStatus.UNSPENT;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;

class RefreshChainTest {
  private static final RefreshChain.ReusePolicy DEFAULT_POLICY =
      new RefreshChain.ReusePolicy(30_000, 0);

  private final RefreshChain chain = new RefreshChain();

  private void refresh(long generation, RefreshChain.ReusePolicy policy, long nowMs) {
    assertTrue(chain.spend(generation, policy, nowMs));
    chain.beginGrace(generation, nowMs);
  }

  @Test
  void presentingASpentTokenAgainDoesNotExtendItsGracePeriod() {
    refresh(0, DEFAULT_POLICY, 0);
    refresh(0, DEFAULT_POLICY, 29_999);
    assertEquals(STOLEN, chain.classify(0, DEFAULT_POLICY, 30_000));
    assertEquals(UNSPENT, chain.classify(1, DEFAULT_POLICY, 30_000));
  }

  @Test
  void refreshThatGotNoResponseCanBeRetriedHoweverLongTheOutageLasted() {
    assertTrue(chain.spend(0, DEFAULT_POLICY, 0));
    assertEquals(REPEATED, chain.classify(0, DEFAULT_POLICY, 3_600_000));
    refresh(0, DEFAULT_POLICY, 3_600_000);
    assertEquals(STOLEN, chain.classify(0, DEFAULT_POLICY, 3_630_000));
  }

  @Test
  void supersededTokenWithinGraceIsRefusedWithoutLogout() {
    refresh(0, DEFAULT_POLICY, 0);
    refresh(1, DEFAULT_POLICY, 10_000);
    assertFalse(chain.spend(0, DEFAULT_POLICY, 20_000));
    assertEquals(SUPERSEDED, chain.classify(0, DEFAULT_POLICY, 20_000));
    assertEquals(STOLEN, chain.classify(0, DEFAULT_POLICY, 30_000));
  }

  @Test
  void spentTokenIsAcceptedUpToTheRealmsReuseLimitWhenGracePeriodIsZero() {
    RefreshChain.ReusePolicy twice = new RefreshChain.ReusePolicy(0, 1);
    refresh(0, twice, 0);
    refresh(0, twice, 0);
    assertEquals(STOLEN, chain.classify(0, twice, 0));
  }

  @Test
  void recordOfSpentTokensStaysSmallAfterThousandsOfRefreshes() {
    for (int generation = 0; generation < 10_000; generation++) {
      refresh(generation, DEFAULT_POLICY, generation);
    }
    assertTrue(Json.write(chain).length < 500);
  }
}

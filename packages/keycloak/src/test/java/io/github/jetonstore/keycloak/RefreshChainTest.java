package io.github.jetonstore.keycloak;

import static io.github.jetonstore.keycloak.RefreshChain.Standing.REPEATED;
import static io.github.jetonstore.keycloak.RefreshChain.Standing.STOLEN;
import static io.github.jetonstore.keycloak.RefreshChain.Standing.SUPERSEDED;
import static io.github.jetonstore.keycloak.RefreshChain.Standing.UNSPENT;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;

class RefreshChainTest {
  private static final RefreshChain.Allowance USUAL = new RefreshChain.Allowance(30_000, 0);

  private final RefreshChain chain = new RefreshChain();

  private void refresh(long generation, RefreshChain.Allowance allowed, long nowMs) {
    assertTrue(chain.spend(generation, allowed, nowMs));
    chain.beginGrace(generation, nowMs);
  }

  @Test
  void aRepetitionDoesNotExtendTheGrace() {
    refresh(0, USUAL, 0);
    refresh(0, USUAL, 29_999);
    assertEquals(STOLEN, chain.judge(0, USUAL, 30_000));
    assertEquals(UNSPENT, chain.judge(1, USUAL, 30_000));
  }

  @Test
  void aRefreshWithoutAResponseCanBeRepeatedAfterAnyOutage() {
    assertTrue(chain.spend(0, USUAL, 0));
    assertEquals(REPEATED, chain.judge(0, USUAL, 3_600_000));
    refresh(0, USUAL, 3_600_000);
    assertEquals(STOLEN, chain.judge(0, USUAL, 3_630_000));
  }

  @Test
  void anOvertakenTokenGetsNothingAndEndsNothingWithinItsGrace() {
    refresh(0, USUAL, 0);
    refresh(1, USUAL, 10_000);
    assertFalse(chain.spend(0, USUAL, 20_000));
    assertEquals(SUPERSEDED, chain.judge(0, USUAL, 20_000));
    assertEquals(STOLEN, chain.judge(0, USUAL, 30_000));
  }

  @Test
  void withoutAGraceOnlyTheRealmsReusesAreAllowed() {
    RefreshChain.Allowance twice = new RefreshChain.Allowance(0, 1);
    refresh(0, twice, 0);
    refresh(0, twice, 0);
    assertEquals(STOLEN, chain.judge(0, twice, 0));
  }

  @Test
  void itsRecordDoesNotGrowWithRefreshes() {
    for (int generation = 0; generation < 10_000; generation++) {
      refresh(generation, USUAL, generation);
    }
    assertTrue(Json.write(chain).length < 500);
  }
}

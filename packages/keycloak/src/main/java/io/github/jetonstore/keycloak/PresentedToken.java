package io.github.jetonstore.keycloak;

import io.github.jetonstore.JetonException;
import io.github.jetonstore.RecordChange;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.StoredRecord;
import jakarta.ws.rs.core.Response;
import java.time.Duration;
import org.jboss.logging.Logger;
import org.keycloak.OAuthErrorException;
import org.keycloak.common.util.Time;
import org.keycloak.models.AbstractKeycloakTransaction;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;
import org.keycloak.protocol.oidc.TokenManager;
import org.keycloak.representations.RefreshToken;
import org.keycloak.services.ErrorResponseException;

/**
 * A refresh token that an OAuth client presents in a realm that rotates refresh tokens (Keycloak's
 * setting "Revoke refresh token").
 */
final class PresentedToken {
  static final String GENERATION = "jeton_generation";

  /**
   * The longest assumed time between the issue of two refresh tokens of the same generation. Such
   * tokens arise when a refresh is repeated. The record of spent tokens is kept this much longer,
   * so that it outlasts all of them.
   */
  private static final long GENERATION_SPREAD_MAX_S = 60 * 60;

  private final KeycloakSession session;
  private final JetonStore store;
  private final RefreshToken token;
  private final ClientSession owner;
  private final RealmModel realm;
  private final String reuseId;
  private final String chainId;
  private final RefreshChain.ReusePolicy policy;
  private final long presentedAtMs;

  /**
   * Wraps a presented token. {@code presentedAtMs} is the time at which the request began, so that
   * delays inside the server don't count against the token's grace period.
   */
  PresentedToken(
      KeycloakSession session, RefreshToken token, ClientSession owner, long presentedAtMs) {
    this.session = session;
    this.store = JetonProviderFactory.store(session);
    this.token = token;
    this.owner = owner;
    this.realm = owner.getRealm();
    this.reuseId = new TokenManager().getReuseIdKey(token);
    this.chainId = owner.getId() + ":" + token.getType() + ":" + reuseId;
    long graceMs = JetonStoreFactory.running().settings().refreshGraceS() * 1_000;
    this.policy = new RefreshChain.ReusePolicy(graceMs, realm.getRefreshTokenMaxReuse());
    this.presentedAtMs = presentedAtMs;
  }

  /** Returns the token's generation, or 0 if it was issued before the extension was installed. */
  static long generation(RefreshToken token) {
    return ((Number) token.getOtherClaims().getOrDefault(GENERATION, 0)).longValue();
  }

  RefreshChain.TokenStatus status() {
    // If the token is older than the maximum record lifetime, the record of its use may have
    // expired. The token can't be assumed to be unspent.
    if (token.getIat() + SealedRecords.LIFETIME_MAX.toSeconds() < Entity.now()) {
      return RefreshChain.TokenStatus.SUPERSEDED;
    }

    // A token without a generation was issued before the extension was installed. Only Keycloak's
    // session notes show whether it was spent before the installation.
    if (!token.getOtherClaims().containsKey(GENERATION)) {
      if (owner.hasDroppedReuseNotes(reuseId, token.getIat())) {
        return RefreshChain.TokenStatus.SUPERSEDED;
      }

      try {
        new TokenManager().validateTokenReuse(session, realm, token, owner, false);
      } catch (OAuthErrorException spentBeforeTheInstallation) {
        return RefreshChain.TokenStatus.STOLEN;
      }
    }
    Document<RefreshChain> chain = store.findMonotonic(RefreshChain.KIND, realm, chainId);
    return (chain == null ? new RefreshChain() : chain.value())
        .classify(generation(token), policy, presentedAtMs);
  }

  /**
   * Returns whether the refresh token is usable without relying on its grace period: it is unused,
   * or the realm's reuse limit allows another use.
   */
  boolean isUnspent() {
    RefreshChain.TokenStatus status = status();
    return status == RefreshChain.TokenStatus.UNSPENT
        || status == RefreshChain.TokenStatus.REPEATED
            && store.cached(RefreshChain.KIND, realm, chainId).value().reuses < policy.reuses();
  }

  /** Spends the token when the request commits, and then starts its grace period. */
  void spend() {
    RefreshChain first = new RefreshChain();
    first.realm = realm.getId();
    boolean expires = token.getExp() != null && token.getExp() > 0;
    long endsAt = expires ? token.getExp() + GENERATION_SPREAD_MAX_S : Long.MAX_VALUE / 2;
    Document<RefreshChain> chain =
        store.documentFor(RefreshChain.KIND, realm, chainId).create(first);
    chain.change(
        current -> {
          current.endsAt = Math.max(current.endsAt, endsAt);
          if (!current.spend(generation(token), policy, presentedAtMs)) {
            throw new ErrorResponseException(
                OAuthErrorException.INVALID_GRANT, "Stale token", Response.Status.BAD_REQUEST);
          }
        });

    session
        .getTransactionManager()
        .enlistAfterCompletion(
            new AbstractKeycloakTransaction() {
              @Override
              protected void commitImpl() {
                long nowMs = Time.currentTimeMillis();
                JetonStoreFactory.running()
                    .background()
                    .execute(() -> beginGrace(chain.key(), nowMs));
              }

              @Override
              protected void rollbackImpl() {}
            });
  }

  /**
   * Stores the start of the spent token's grace period. If this write fails or conflicts with
   * another write, a later refresh starts the grace period instead.
   */
  private void beginGrace(RecordKey key, long nowMs) {
    SealedRecords records = store.records();
    try {
      Records reader = records.tenant().withTimeout(Duration.ofMinutes(5)).records();
      StoredRecord stored = SealedRecords.valueIfFound(reader.get(key)).orElse(null);
      RefreshChain chain = stored == null ? null : records.open(stored, RefreshChain.class);
      if (chain != null && chain.beginGrace(generation(token), nowMs)) {
        reader.update(
            new RecordChange(key).value(records.seal(key, chain)).ifVersion(stored.version()));
      }
    } catch (JetonException e) {
      Logger.getLogger(PresentedToken.class)
          .warnf("A spent refresh token stays valid until its successor is used: %s", e);
    }
  }
}

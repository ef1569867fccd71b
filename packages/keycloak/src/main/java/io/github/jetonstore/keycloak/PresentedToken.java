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

/** A refresh token that a client presents while "Revoke refresh token" is on. */
final class PresentedToken {
  static final String GENERATION = "jeton_generation";

  /** Tokens of one generation are issued at most so far apart. */
  private static final long SIBLINGS_S = 60 * 60;

  private final KeycloakSession session;
  private final JetonStore store;
  private final RefreshToken token;
  private final ClientSession owner;
  private final RealmModel realm;
  private final String reuseId;
  private final String chainId;
  private final RefreshChain.Allowance allowed;
  private final long presentedAtMs;

  /** {@code presentedAtMs}: when its request began, since a wait must not use up its grace. */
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
    this.allowed = new RefreshChain.Allowance(graceMs, realm.getRefreshTokenMaxReuse());
    this.presentedAtMs = presentedAtMs;
  }

  /** A token from before the installation has no generation, and counts as the first. */
  static long generation(RefreshToken token) {
    return ((Number) token.getOtherClaims().getOrDefault(GENERATION, 0)).longValue();
  }

  RefreshChain.Standing standing() {
    // No record lasts long enough to show that so old a token is unspent.
    if (token.getIat() + SealedRecords.LIFETIME_MAX.toSeconds() < Entity.now()) {
      return RefreshChain.Standing.SUPERSEDED;
    }
    if (!token.getOtherClaims().containsKey(GENERATION)) {
      if (owner.hasForgotten(reuseId, token.getIat())) {
        return RefreshChain.Standing.SUPERSEDED;
      }
      try {
        new TokenManager().validateTokenReuse(session, realm, token, owner, false);
      } catch (OAuthErrorException spentBeforeTheInstallation) {
        return RefreshChain.Standing.STOLEN;
      }
    }
    Document<RefreshChain> chain = store.follow(RefreshChain.KIND, realm, chainId);
    return (chain == null ? new RefreshChain() : chain.value())
        .judge(generation(token), allowed, presentedAtMs);
  }

  /** Whether it would be accepted even without a grace. */
  boolean isUnspent() {
    RefreshChain.Standing standing = standing();
    return standing == RefreshChain.Standing.UNSPENT
        || standing == RefreshChain.Standing.REPEATED
            && store.known(RefreshChain.KIND, realm, chainId).value().reuses < allowed.reuses();
  }

  /** Spends it when the request commits, and lets its grace begin after that. */
  void spend() {
    RefreshChain first = new RefreshChain();
    first.realm = realm.getId();
    boolean expires = token.getExp() != null && token.getExp() > 0;
    long endsAt = expires ? token.getExp() + SIBLINGS_S : Long.MAX_VALUE / 2;
    Document<RefreshChain> chain = store.place(RefreshChain.KIND, realm, chainId).create(first);
    chain.change(
        it -> {
          it.endsAt = Math.max(it.endsAt, endsAt);
          if (!it.spend(generation(token), allowed, presentedAtMs)) {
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

  /** If this fails or meets another write, a later refresh of the chain lets the grace begin. */
  private void beginGrace(RecordKey key, long nowMs) {
    SealedRecords records = store.records();
    try {
      Records patient = records.tenant().withTimeout(Duration.ofMinutes(5)).records();
      StoredRecord stored = SealedRecords.found(patient.get(key)).orElse(null);
      RefreshChain chain = stored == null ? null : records.open(stored, RefreshChain.class);
      if (chain != null && chain.beginGrace(generation(token), nowMs)) {
        patient.update(
            new RecordChange(key).value(records.seal(key, chain)).ifVersion(stored.version()));
      }
    } catch (JetonException e) {
      Logger.getLogger(PresentedToken.class)
          .warnf("A spent refresh token stays valid until its successor is used: %s", e);
    }
  }
}

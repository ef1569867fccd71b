package io.github.jetonstore.spring;

import io.github.jetonstore.Answer;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.Roots;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Tenant;
import io.github.jetonstore.Transaction;
import io.github.jetonstore.TransactionResult;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;
import org.springframework.security.core.GrantedAuthority;
import org.springframework.security.core.authority.SimpleGrantedAuthority;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationConsent;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationConsentService;
import org.springframework.util.Assert;

/**
 * Stores consents, in one record per user and client. By default, the record contains neither the
 * user's nor the client's name. It therefore survives when the user is logged out everywhere or her
 * data is erased. To end consents with their user, call {@link #setOwned}.
 */
public final class JetonOAuth2AuthorizationConsentService
    implements OAuth2AuthorizationConsentService {
  private static final String KIND = "spring:consent";
  private static final String OWNERLESS_WARNING =
      "Consents and the sessions of your login page can survive the erasure of their user. Set"
          + " jeton.owners to true to end them with her, or to false to silence this warning";

  /** The lifetime of an owned consent, just below the cluster's limit for records with roots. */
  private static final Duration OWNED_LIFETIME = Duration.ofDays(399);

  /** A read renews an owned consent that has less than this time left. */
  private static final Duration RENEWAL_THRESHOLD = Duration.ofDays(366);

  private final Tenant tenant;
  private final List<Pepper> secrets;
  private final AtomicBoolean shouldWarn = new AtomicBoolean(true);
  private volatile boolean isOwned;

  /**
   * Creates the service with one secret.
   *
   * @param tenant the tenant to use
   * @param secret the secret that hashes the records' keys, the same in all instances
   */
  public JetonOAuth2AuthorizationConsentService(Tenant tenant, Pepper secret) {
    this(tenant, List.of(secret));
  }

  /**
   * Creates the service with several secrets, for secret rotation.
   *
   * @param tenant the tenant to use
   * @param secrets the secrets for reading. The first one is also used for writing
   * @throws IllegalArgumentException if there is no secret
   */
  public JetonOAuth2AuthorizationConsentService(Tenant tenant, List<Pepper> secrets) {
    Assert.notEmpty(secrets, "secrets cannot be empty");
    this.tenant = Objects.requireNonNull(tenant, "tenant").strict();
    this.secrets = List.copyOf(secrets);
  }

  /**
   * Sets whether consents belong to their user. An owned consent ends when its user is revoked or
   * erased, when the cluster is restored from a backup, and after about a year without use. A
   * consent that was stored without an owner gets one at its next read. Revocations of the user
   * from before that read then apply to the consent, too.
   *
   * @param isOwned whether to store the user's name with each consent
   */
  public void setOwned(boolean isOwned) {
    this.isOwned = isOwned;
    shouldWarn.set(false);
  }

  @Override
  public void save(OAuth2AuthorizationConsent consent) {
    Assert.notNull(consent, "authorizationConsent cannot be null");
    String authorities =
        consent.getAuthorities().stream()
            .map(GrantedAuthority::getAuthority)
            .collect(Collectors.joining("\n"));
    List<RecordKey> keys = keys(consent);
    if (shouldWarn.getAndSet(false)) {
      System.getLogger("jeton").log(System.Logger.Level.WARNING, OWNERLESS_WARNING);
    }

    String user = consent.getPrincipalName();
    Transaction steps = deletionTransaction(keys);
    // Put the record twice. The first put carries the position at which the user authenticated, so
    // it fails if she was revoked while this request was running. The second put stores the consent
    // without that position, so that the consent survives if she is later required to
    // reauthenticate.
    LoginGuard.currentPosition(user)
        .map(position -> record(keys.get(0), user).authenticatedAt(position))
        .ifPresent(guard -> steps.then(Step.putRecord(guard)));
    steps.then(Step.putRecord(record(keys.get(0), user).value(authorities)));
    if (tenant.transact(steps) instanceof TransactionResult.Stopped stopped) {
      throw JetonOAuth2AuthorizationService.error(stopped.refusal());
    }
  }

  @Override
  public void remove(OAuth2AuthorizationConsent consent) {
    Assert.notNull(consent, "authorizationConsent cannot be null");
    tenant.transact(deletionTransaction(keys(consent))).orElseThrow();
  }

  @Override
  public OAuth2AuthorizationConsent findById(String registeredClientId, String principalName) {
    Assert.hasText(registeredClientId, "registeredClientId cannot be empty");
    Assert.hasText(principalName, "principalName cannot be empty");
    List<RecordKey> keys = keys(registeredClientId, principalName);
    // Include a suspended user's consent, so that the application can remove it. That is safe,
    // because the cluster refuses her authorization codes anyway.
    StoredRecord found =
        keys.stream()
            .map(tenant.records().includingSuspended()::get)
            .filter(answer -> !answer.isRefusedWith(Refusal.Code.NOT_FOUND))
            .findFirst()
            .map(Answer::orElseThrow)
            .orElse(null);
    if (found == null || !updateIfOutdated(found, keys.get(0), principalName)) {
      return null;
    }

    String authorities = new String(found.value(), StandardCharsets.UTF_8);
    return OAuth2AuthorizationConsent.withId(registeredClientId, principalName)
        .authorities(all -> authorities.lines().map(SimpleGrantedAuthority::new).forEach(all::add))
        .build();
  }

  /**
   * Rewrites a consent's record if it is stored under another secret than the first, lacks its
   * owner, or is due for renewal. If the write conflicts with another, the next read tries again.
   * Returns false, and deletes the consent, if the write shows that its user was revoked earlier.
   */
  private boolean updateIfOutdated(StoredRecord found, RecordKey key, String user) {
    Instant threshold = Instant.now().plus(RENEWAL_THRESHOLD);
    boolean needsRenewal = found.expiresAt().map(threshold::isAfter).orElse(isOwned);
    if (found.key().equals(key) && !needsRenewal) {
      return true;
    }

    NewRecord updated = record(key, user).value(found.value());
    Transaction steps = new Transaction();
    if (found.key().equals(key)) {
      steps.then(
          Step.putRecord(updated.ifVersion(found.version()).ifCreated(found.createdPosition())));
    } else {
      steps.then(Step.putRecord(updated.madeFrom(found.key())), Step.deleteRecord(found));
    }
    if (tenant.transact(steps) instanceof TransactionResult.Stopped stopped
        && stopped.refusal().code() == Refusal.Code.REVOKED) {
      tenant.records().delete(found);
      return false;
    }
    return true;
  }

  private NewRecord record(RecordKey key, String user) {
    NewRecord record = new NewRecord(key);
    return isOwned ? record.roots(Roots.NONE.withSubject(user)).lifetime(OWNED_LIFETIME) : record;
  }

  private static Transaction deletionTransaction(List<RecordKey> keys) {
    return new Transaction().then(keys.stream().map(Step::deleteRecord).toArray(Step<?>[]::new));
  }

  private List<RecordKey> keys(OAuth2AuthorizationConsent consent) {
    return keys(consent.getRegisteredClientId(), consent.getPrincipalName());
  }

  /**
   * Returns the record keys under which a consent may be stored, one for each configured storage
   * secret. Writes use the first record key.
   */
  private List<RecordKey> keys(String client, String principal) {
    // The length prefix makes the concatenation unambiguous.
    String text = client.length() + ":" + client + principal;
    return secrets.stream().map(secret -> new RecordKey(KIND, secret.digest(text))).toList();
  }
}

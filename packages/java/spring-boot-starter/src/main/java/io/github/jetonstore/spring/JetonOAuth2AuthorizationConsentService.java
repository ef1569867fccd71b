package io.github.jetonstore.spring;

import io.github.jetonstore.Answer;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Tenant;
import io.github.jetonstore.Transaction;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Objects;
import java.util.stream.Collectors;
import org.springframework.security.core.GrantedAuthority;
import org.springframework.security.core.authority.SimpleGrantedAuthority;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationConsent;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationConsentService;
import org.springframework.util.Assert;

/**
 * Stores consents, in one record per user and client. The record reveals neither name, and survives
 * a logout everywhere.
 */
public final class JetonOAuth2AuthorizationConsentService
    implements OAuth2AuthorizationConsentService {
  private static final String KIND = "spring:consent";

  private final Tenant tenant;
  private final List<Pepper> secrets;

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

  @Override
  public void save(OAuth2AuthorizationConsent consent) {
    Assert.notNull(consent, "authorizationConsent cannot be null");
    String authorities =
        consent.getAuthorities().stream()
            .map(GrantedAuthority::getAuthority)
            .collect(Collectors.joining("\n"));
    List<RecordKey> keys = keys(consent);
    Step<Long> put = Step.putRecord(new NewRecord(keys.get(0)).value(authorities));
    tenant.transact(deletionTransaction(keys.subList(1, keys.size())).then(put)).orElseThrow();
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
    StoredRecord found =
        keys.stream()
            .map(tenant.records()::get)
            .filter(answer -> !answer.isRefusedWith(Refusal.Code.NOT_FOUND))
            .findFirst()
            .map(Answer::orElseThrow)
            .orElse(null);
    if (found == null) {
      return null;
    }

    if (!found.key().equals(keys.get(0))) {
      // Migrate the consent to the primary secret. After a conflict, the next read tries again.
      NewRecord moved = new NewRecord(keys.get(0)).value(found.value());
      tenant.transact(new Transaction().then(Step.deleteRecord(found), Step.putRecord(moved)));
    }
    String authorities = new String(found.value(), StandardCharsets.UTF_8);
    return OAuth2AuthorizationConsent.withId(registeredClientId, principalName)
        .authorities(all -> authorities.lines().map(SimpleGrantedAuthority::new).forEach(all::add))
        .build();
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

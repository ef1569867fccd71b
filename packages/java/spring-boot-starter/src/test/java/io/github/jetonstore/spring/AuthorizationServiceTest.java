package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.DevNode;
import io.github.jetonstore.JetonClient;
import io.github.jetonstore.NewFamily;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.Opener;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Revocations;
import io.github.jetonstore.RevokeWhere;
import io.github.jetonstore.Roots;
import io.github.jetonstore.Step;
import io.github.jetonstore.Tenant;
import io.github.jetonstore.Transaction;
import jakarta.servlet.FilterChain;
import java.security.Principal;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.core.authority.SimpleGrantedAuthority;
import org.springframework.security.jackson.SecurityJacksonModules;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.core.OAuth2AccessToken;
import org.springframework.security.oauth2.core.OAuth2AuthenticationException;
import org.springframework.security.oauth2.core.OAuth2DeviceCode;
import org.springframework.security.oauth2.core.OAuth2RefreshToken;
import org.springframework.security.oauth2.core.OAuth2UserCode;
import org.springframework.security.oauth2.core.oidc.OidcIdToken;
import org.springframework.security.oauth2.jwt.DPoPProofReplayValidator.CacheValue;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationCode;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationConsent;
import org.springframework.security.oauth2.server.authorization.OAuth2TokenType;
import org.springframework.security.oauth2.server.authorization.client.InMemoryRegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClient;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.settings.TokenSettings;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;
import tools.jackson.databind.json.JsonMapper;

/** Tests the contracts of Spring's authorization service and consent service. */
@Timeout(120)
@EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
class AuthorizationServiceTest {
  static final RegisteredClient CLIENT =
      RegisteredClient.withId("registration")
          .clientId("web")
          .authorizationGrantType(AuthorizationGrantType.AUTHORIZATION_CODE)
          .redirectUri(Login.CALLBACK)
          .build();

  private static final Pepper SECRET = Pepper.of("a secret that all instances have");

  private static DevNode node;
  private static JetonClient client;
  private static Tenant tenant;
  private static JetonOAuth2AuthorizationService service;

  private final Instant now = Instant.now().truncatedTo(ChronoUnit.SECONDS);
  private final Instant later = now.plusSeconds(300);

  @BeforeAll
  static void start() throws Exception {
    node = new DevNode();
    client = JetonClient.connect(node.address());
    tenant = client.tenant("default");
    service =
        new JetonOAuth2AuthorizationService(
            tenant, new InMemoryRegisteredClientRepository(CLIENT), SECRET);
  }

  @AfterAll
  static void stop() throws Exception {
    client.close();
    node.close();
  }

  private static String random() {
    return UUID.randomUUID().toString();
  }

  static OAuth2Authorization.Builder authorization() {
    UsernamePasswordAuthenticationToken alice =
        UsernamePasswordAuthenticationToken.authenticated(
            "alice", null, Set.of(new SimpleGrantedAuthority("ROLE_USER")));
    return OAuth2Authorization.withRegisteredClient(CLIENT)
        .principalName("alice")
        .authorizationGrantType(AuthorizationGrantType.AUTHORIZATION_CODE)
        .authorizedScopes(Set.of("openid", "notes"))
        .attribute(Principal.class.getName(), alice);
  }

  private static OAuth2Authorization withoutMark(OAuth2Authorization found) {
    assertNotNull(found);
    return ReadMark.without(found);
  }

  private static void assertFound(OAuth2Authorization expected, String value, String type) {
    assertEquals(
        expected, withoutMark(service.findByToken(value, new OAuth2TokenType(type))), type);
    assertEquals(expected, withoutMark(service.findByToken(value, null)), type);
    String other = type.equals("code") ? "state" : "code";
    assertNull(service.findByToken(value, new OAuth2TokenType(other)), type + " is no " + other);
  }

  @Test
  void refreshCanBeRetriedAfterTheGraceIfItsResponseHasFailed() throws Exception {
    TokenSettings rotating = TokenSettings.builder().reuseRefreshTokens(false).build();
    RegisteredClient registered = RegisteredClient.from(CLIENT).tokenSettings(rotating).build();
    var clients = new InMemoryRegisteredClientRepository(registered);
    Duration grace = Duration.ofMillis(200);
    var brief = new JetonOAuth2AuthorizationService(tenant, clients, SECRET, grace);
    String first = random();
    brief.save(authorization().token(new OAuth2RefreshToken(first, now, later)).build());
    FilterChain failingEndpoint =
        (request, response) -> {
          rotate(brief, first);
          throw new IllegalStateException("the response can't be written");
        };
    var request = new MockHttpServletRequest();
    var response = new MockHttpServletResponse();
    RequestContextHolder.setRequestAttributes(new ServletRequestAttributes(request));
    try {
      new OutageFilter().doFilter(request, response, failingEndpoint);
    } finally {
      RequestContextHolder.resetRequestAttributes();
    }
    assertEquals(503, response.getStatus());

    Thread.sleep(grace.multipliedBy(3).toMillis());
    assertNotNull(brief.findByToken(rotate(brief, first), null));
  }

  private String rotate(JetonOAuth2AuthorizationService storage, String token) {
    String successor = random();
    var found = OAuth2Authorization.from(storage.findByToken(token, OAuth2TokenType.REFRESH_TOKEN));
    storage.save(found.token(new OAuth2RefreshToken(successor, now, later)).build());
    return successor;
  }

  @Test
  void reauthenticationEndsALoginWithoutARefreshToken() {
    var access = new OAuth2AccessToken(OAuth2AccessToken.TokenType.BEARER, random(), now, later);
    service.save(authorization().principalName("kim").accessToken(access).build());
    assertNotNull(service.findByToken(access.getTokenValue(), null));
    tenant.revocations().requireReauthentication("kim", "").orElseThrow();
    assertNull(service.findByToken(access.getTokenValue(), null));
  }

  @Test
  @Tag("slow")
  void refreshCanBeRetriedAfterOutageLongerThanGracePeriod() throws Exception {
    var clients = new InMemoryRegisteredClientRepository(CLIENT);
    var brief =
        new JetonOAuth2AuthorizationService(tenant, clients, SECRET, Duration.ofSeconds(10));
    String first = random();
    String repeated = random();
    brief.save(authorization().token(new OAuth2RefreshToken(first, now, later)).build());
    var lost = OAuth2Authorization.from(brief.findByToken(first, OAuth2TokenType.REFRESH_TOKEN));
    var retry = OAuth2Authorization.from(brief.findByToken(first, OAuth2TokenType.REFRESH_TOKEN));
    brief.save(lost.token(new OAuth2RefreshToken(random(), now, later)).build());
    node.freeze(15);
    tenant.withTimeout(Duration.ofMinutes(1)).position();
    brief.save(retry.token(new OAuth2RefreshToken(repeated, now, later)).build());
    assertNotNull(brief.findByToken(repeated, OAuth2TokenType.REFRESH_TOKEN));
  }

  @Test
  @Tag("slow")
  void refreshSucceedsIfOutageBeginsBeforeItsWrite() throws Exception {
    String first = random();
    String second = random();
    service.save(authorization().token(new OAuth2RefreshToken(first, now, later)).build());
    OAuth2Authorization read = service.findByToken(first, OAuth2TokenType.REFRESH_TOKEN);
    node.freeze(8);
    service.save(
        OAuth2Authorization.from(read).token(new OAuth2RefreshToken(second, now, later)).build());
    assertEquals(1, tenant.tokens().validate(second).orElseThrow().generation());
  }

  @Test
  void authorizationIsFoundByIdStateAndEachToken() {
    String[] value = {random(), random(), random(), random(), random(), random(), random()};
    Map<String, Object> claims = new HashMap<>(Map.of("sub", "alice", "iat", now));
    OAuth2Authorization all =
        authorization()
            .attribute("state", value[0])
            .token(new OAuth2AuthorizationCode(value[1], now, later))
            .token(
                new OAuth2AccessToken(
                    OAuth2AccessToken.TokenType.BEARER, value[2], now, later, Set.of("notes")))
            .token(new OAuth2RefreshToken(value[3], now, later))
            .token(
                new OidcIdToken(value[4], now, later, claims),
                metadata -> metadata.put(OAuth2Authorization.Token.CLAIMS_METADATA_NAME, claims))
            .token(new OAuth2DeviceCode(value[5], now, later))
            .token(new OAuth2UserCode(value[6], now, later))
            .build();
    service.save(all);
    assertEquals(all, withoutMark(service.findById(all.getId())));

    List<String> types =
        List.of(
            "state",
            "code",
            "access_token",
            "refresh_token",
            "id_token",
            "device_code",
            "user_code");

    for (int type = 0; type < value.length; type++) {
      assertFound(all, value[type], types.get(type));
    }
    service.remove(all);
    assertNull(service.findById(all.getId()));
    for (String gone : value) {
      assertNull(service.findByToken(gone, null));
    }
  }

  @Test
  void saveUpdatesAnAuthorizationEvenIfItWasNotLoadedFromTheServiceFirst() {
    OAuth2Authorization first = authorization().attribute("state", random()).build();
    service.save(first);
    OAuth2Authorization second = OAuth2Authorization.from(first).attribute("step", "2").build();
    service.save(second);
    assertEquals(second, withoutMark(service.findById(first.getId())));

    OAuth2Authorization read = service.findById(first.getId());
    OAuth2Authorization third = OAuth2Authorization.from(read).attribute("step", "3").build();
    service.save(third);
    service.save(OAuth2Authorization.from(third).attribute("step", "4").build());
    assertEquals("4", service.findById(first.getId()).getAttribute("step"));
    assertThrows(OAuth2AuthenticationException.class, () -> service.save(asConcurrentlyRead(read)));
  }

  /**
   * Returns a copy of the authorization that is marked as read at version 1. Saving the copy
   * simulates a slow request that has missed later updates.
   */
  private static OAuth2Authorization asConcurrentlyRead(OAuth2Authorization read) {
    ReadMark mark = new ReadMark(ReadMark.By.ID, 0, 1, null, service.familyId(read));
    return mark.addTo(OAuth2Authorization.from(read)).build();
  }

  @Test
  void slowRequestDoesNotUndoRevocation() {
    for (RevokeWhere where :
        List.of(new RevokeWhere().subject("alice"), Revocations.wholeTenant())) {
      String access = random();
      String refresh = random();
      OAuth2Authorization login =
          authorization()
              .token(new OAuth2AccessToken(OAuth2AccessToken.TokenType.BEARER, access, now, later))
              .token(new OAuth2RefreshToken(refresh, now, later))
              .build();
      service.save(login);
      List<OAuth2Authorization> reads =
          List.of(
              service.findById(login.getId()),
              service.findByToken(access, null),
              service.findByToken(refresh, null));
      tenant.revocations().revoke(where).orElseThrow();

      for (OAuth2Authorization read : reads) {
        assertThrows(OAuth2AuthenticationException.class, () -> service.save(read));
      }
      assertNull(service.findById(login.getId()));
      assertNull(service.findByToken(access, null));
    }
  }

  /** Saves an authorization with a refresh token and an ID token that begin with {@code name}. */
  private void saveWithTokens(OAuth2Authorization.Builder login, String name) {
    Map<String, Object> claims = Map.of("sub", "alice");
    login.token(
        new OidcIdToken(name + "id", now, later, claims),
        metadata -> metadata.put(OAuth2Authorization.Token.CLAIMS_METADATA_NAME, claims));
    service.save(login.token(new OAuth2RefreshToken(name, now, later)).build());
  }

  @Test
  void idTokenReplacedByARefreshIsAcceptedOnlyAsHintForALogout() {
    String first = random();
    String second = random();
    saveWithTokens(authorization(), first);
    saveWithTokens(OAuth2Authorization.from(service.findByToken(first, null)), second);

    // The second save has spent the first refresh token. This OAuth client is configured to reuse
    // refresh tokens, so no rotation would follow the lookup and detect that the token is spent.
    // The lookup itself must therefore reject the token.
    assertNull(service.findByToken(first, OAuth2TokenType.REFRESH_TOKEN));
    assertEquals(List.of(1L), logoutHintLifetimesInDays(first + "id"));
    assertEquals(List.of(1L, 30L), logoutHintLifetimesInDays(second + "id"));

    OAuth2TokenType idToken = new OAuth2TokenType("id_token");
    OAuth2Authorization hint = service.findByToken(first + "id", idToken);
    assertFalse(hint.getToken(OidcIdToken.class).isActive());
    assertThrows(
        OAuth2AuthenticationException.class,
        () -> saveWithTokens(OAuth2Authorization.from(hint), random()));
    assertTrue(tenant.tokens().validate(second).toOptional().isPresent());

    service.remove(hint);
    assertTrue(tenant.tokens().validate(second).toOptional().isEmpty());
    assertNull(service.findByToken(first + "id", idToken));
    assertNull(service.findByToken(second + "id", idToken));
  }

  private List<Long> logoutHintLifetimesInDays(String idToken) {
    return tenant
        .records()
        .find(RecordKey.of(LogoutHint.KIND, idToken))
        .map(hint -> Duration.between(now, hint.expiresAt().orElseThrow()).toDays())
        .sorted()
        .toList();
  }

  /**
   * Returns an authorization with only an access token. {@code value} is both the token's text and
   * its {@code jti}.
   */
  private OAuth2Authorization withAccessToken(String value, Instant end) {
    OAuth2AccessToken token =
        new OAuth2AccessToken(OAuth2AccessToken.TokenType.BEARER, value, now, end);
    Map<String, Object> claims = new HashMap<>(Map.of("jti", value));
    return authorization()
        .token(
            token, metadata -> metadata.put(OAuth2Authorization.Token.CLAIMS_METADATA_NAME, claims))
        .build();
  }

  private static void revoke(String access) {
    OAuth2Authorization read = service.findByToken(access, null);
    service.save(
        OAuth2Authorization.from(read).invalidate(read.getAccessToken().getToken()).build());
  }

  @Test
  void saveDoesNotRestoreRevokedAccessToken() {
    String access = random();
    OAuth2Authorization login = withAccessToken(access, later);
    service.save(login);
    List<OAuth2Authorization> late =
        List.of(service.findById(login.getId()), service.findByToken(access, null), login);
    revoke(access);
    for (OAuth2Authorization read : late) {
      service.save(read);
      assertTrue(service.findByToken(access, null).getAccessToken().isInvalidated());
    }
  }

  @Test
  void tokenExchangeFailsIfAPredicateEndsItsSubjectTokenMeanwhile() {
    String subjectToken = random();
    OAuth2Authorization subject =
        OAuth2Authorization.from(withAccessToken(subjectToken, later)).principalName("lea").build();
    OAuth2Authorization exchanged =
        OAuth2Authorization.from(withAccessToken(random(), later))
            .principalName("lea")
            .authorizationGrantType(AuthorizationGrantType.TOKEN_EXCHANGE)
            .build();
    var request = new MockHttpServletRequest();
    request.setParameter("subject_token", subjectToken);
    RequestContextHolder.setRequestAttributes(new ServletRequestAttributes(request));
    service.setOrigin(true);
    try {
      service.save(subject);
      assertNotNull(service.findByToken(subjectToken, OAuth2TokenType.ACCESS_TOKEN));
      tenant
          .revocations()
          .revoke(new RevokeWhere().subject("lea").ip(request.getRemoteAddr()))
          .orElseThrow();
      assertThrows(OAuth2AuthenticationException.class, () -> service.save(exchanged));
    } finally {
      service.setOrigin(false);
      RequestContextHolder.resetRequestAttributes();
    }
    assertNull(service.findById(exchanged.getId()));
  }

  @Test
  void loginWithoutARefreshTokenLastsAsLongAsItsExtendedAccessToken() {
    String access = random();
    OAuth2Authorization login = withAccessToken(access, later);
    service.save(login);
    Instant end = later.plusSeconds(3600);
    var extended = new OAuth2AccessToken(OAuth2AccessToken.TokenType.BEARER, access, now, end);
    service.save(
        OAuth2Authorization.from(service.findByToken(access, null)).token(extended).build());
    RecordKey key = RecordKey.of("spring:authorization", login.getId());
    assertTrue(tenant.records().get(key).orElseThrow().expiresAt().orElseThrow().isAfter(end));
  }

  @Test
  void accessTokenIsDeniedAfterRemovalOrRevocationEvenIfItIsLongLived() {
    String removed = random();
    service.save(withAccessToken(removed, later));
    service.remove(service.findByToken(removed, null));
    String lasting = random();
    service.save(withAccessToken(lasting, now.plus(2, ChronoUnit.DAYS)));
    revoke(lasting);

    for (String id : List.of(removed, lasting, "another")) {
      AccessClaims claims =
          AccessClaims.of("bob", "web").withId(id).withIssuedAt(now.plusSeconds(60));
      Access access = tenant.access().check(claims).orElseThrow();
      assertEquals(id.equals("another"), access instanceof Access.Active, id);
    }
  }

  @Test
  void unknownTokensReturnNullAndMissingArgumentsThrow() {
    assertNull(service.findById("unknown"));
    assertNull(service.findByToken("unknown", null));
    assertNull(service.findByToken(random(), OAuth2TokenType.REFRESH_TOKEN));
    assertNull(service.findByToken(random(), OAuth2TokenType.ACCESS_TOKEN));
    assertNull(service.findByToken(random(), new OAuth2TokenType("something else")));
    assertThrows(IllegalArgumentException.class, () -> service.findById(null));
    assertThrows(IllegalArgumentException.class, () -> service.findByToken("", null));
    assertThrows(IllegalArgumentException.class, () -> service.save(null));
    assertThrows(IllegalArgumentException.class, () -> service.remove(null));
  }

  @Test
  void olderConsentGetsItsOwnerAtItsNextRead() {
    var released = new JetonOAuth2AuthorizationConsentService(tenant, SECRET);
    var owned = new JetonOAuth2AuthorizationConsentService(tenant, SECRET);
    owned.setOwned(true);
    var consent = OAuth2AuthorizationConsent.withId("registration", "vera").scope("notes").build();
    released.save(consent);
    tenant.logOut("vera");
    assertEquals(consent, released.findById("registration", "vera"));
    assertNull(owned.findById("registration", "vera"));

    released.save(consent);
    assertEquals(consent, owned.findById("registration", "vera"));
    tenant.logOut("vera");
    assertNull(released.findById("registration", "vera"));
  }

  @Test
  void requestFromBeforeARevocationSavesNoConsent() {
    var consents = new JetonOAuth2AuthorizationConsentService(tenant, SECRET);
    var consent = OAuth2AuthorizationConsent.withId("registration", "wendy").scope("notes").build();
    long position = tenant.position();
    var request = new MockHttpServletRequest();
    var check = new LoginCheck(LoginCheck.Status.ACTIVE, position);
    LoginGuard.attach(request, (same, login) -> check, Optional.empty()).checkNow();
    tenant.revocations().revoke(Revocations.wholeTenant()).orElseThrow();
    RequestContextHolder.setRequestAttributes(new ServletRequestAttributes(request));
    try {
      assertThrows(OAuth2AuthenticationException.class, () -> consents.save(consent));
    } finally {
      RequestContextHolder.resetRequestAttributes();
    }
    assertNull(consents.findById("registration", "wendy"));
  }

  @Test
  void lastOfSeveralClicksOnTheConsentPageGetsTheCode() {
    OAuth2Authorization pending = authorization().build();
    service.save(pending);
    Supplier<OAuth2Authorization> click =
        () ->
            OAuth2Authorization.from(service.findById(pending.getId()))
                .token(new OAuth2AuthorizationCode(random(), now, later))
                .build();
    Deque<OAuth2Authorization> overtaking = new ArrayDeque<>();
    OAuth2Authorization last = click.get();
    // The service looks up the OAuth client for each read and write. Save a competing click during
    // each lookup, so that those clicks overtake the save of the last click.
    RegisteredClientRepository clients =
        new RegisteredClientRepository() {
          @Override
          public RegisteredClient findById(String id) {
            Optional.ofNullable(overtaking.poll()).ifPresent(service::save);
            return CLIENT;
          }

          @Override
          public RegisteredClient findByClientId(String clientId) {
            return CLIENT;
          }

          @Override
          public void save(RegisteredClient registered) {}
        };
    overtaking.addAll(List.of(click.get(), click.get()));
    new JetonOAuth2AuthorizationService(tenant, clients, SECRET).save(last);
    assertEquals(withoutMark(last), withoutMark(service.findById(pending.getId())));
  }

  @Test
  void consentsAreStoredForEachUserAndClient() {
    JetonOAuth2AuthorizationConsentService consents =
        new JetonOAuth2AuthorizationConsentService(tenant, SECRET);
    OAuth2AuthorizationConsent consent =
        OAuth2AuthorizationConsent.withId("registration", "alice")
            .scope("notes")
            .authority(new SimpleGrantedAuthority("claim:email"))
            .build();
    consents.save(consent);
    assertEquals(consent, consents.findById("registration", "alice"));
    assertNull(consents.findById("registration", "bob"));
    consents.remove(consent);
    assertNull(consents.findById("registration", "alice"));
  }

  @Test
  void recordsMigrateToTheNewStorageSecretWhenTheyAreUsed() {
    Pepper fresh = Pepper.of("the secret that replaces it");
    List<List<Pepper>> secrets = List.of(List.of(fresh), List.of(fresh, SECRET));
    List<JetonOAuth2AuthorizationService> services =
        secrets.stream()
            .map(
                peppers ->
                    new JetonOAuth2AuthorizationService(
                        tenant, new InMemoryRegisteredClientRepository(CLIENT), peppers, null))
            .toList();
    String[] value = {random(), random()};
    OAuth2Authorization stored =
        authorization()
            .token(new OAuth2RefreshToken(value[0], now, later))
            .token(new OAuth2UserCode(value[1], now, later))
            .build();
    service.save(stored);
    assertThrows(IllegalStateException.class, () -> services.get(0).findById(stored.getId()));
    assertNotNull(services.get(1).findByToken(value[1], new OAuth2TokenType("user_code")));

    OAuth2Authorization found =
        services.get(1).findByToken(value[0], OAuth2TokenType.REFRESH_TOKEN);
    services.get(1).save(found);
    assertEquals(stored, withoutMark(services.get(0).findById(stored.getId())));

    List<JetonOAuth2AuthorizationConsentService> consents =
        secrets.stream()
            .map(peppers -> new JetonOAuth2AuthorizationConsentService(tenant, peppers))
            .toList();
    OAuth2AuthorizationConsent consent =
        OAuth2AuthorizationConsent.withId("registration", "carol").scope("notes").build();
    new JetonOAuth2AuthorizationConsentService(tenant, SECRET).save(consent);
    assertNull(consents.get(0).findById("registration", "carol"));
    assertEquals(consent, consents.get(1).findById("registration", "carol"));
    assertEquals(consent, consents.get(0).findById("registration", "carol"));
    consents.get(1).remove(consent);
    assertNull(consents.get(1).findById("registration", "carol"));
  }

  /** Older releases derived all record keys and the family id from the secret. */
  @Test
  void authorizationsOfOlderReleasesStayUsable() {
    String[] value = {random(), random(), random(), random(), random()};
    OAuth2Authorization stored =
        authorization()
            .attribute("state", value[0])
            .token(new OAuth2AuthorizationCode(value[1], now, later))
            .token(
                new OAuth2AccessToken(
                    OAuth2AccessToken.TokenType.BEARER, value[2], now, later, Set.of("notes")))
            .token(new OAuth2RefreshToken(value[3], now, later))
            .build();
    RecordKey key = new RecordKey("spring:authorization", SECRET.digest(stored.getId()));
    RecordKey access = new RecordKey("spring:access-token", SECRET.digest(value[2]));
    String family = HexFormat.of().formatHex(key.digest().expose());
    Opener opener = SECRET.opener("spring:authorization");
    var modules = SecurityJacksonModules.getModules(getClass().getClassLoader());
    JsonMapper mapper = JsonMapper.builder().addModules(modules).build();
    byte[] text = new AuthorizationFormat(mapper).write(stored, CLIENT);
    Roots roots = Roots.NONE.withSubject("alice").withClient("web").withFamily(family);
    NewRecord record =
        new NewRecord(key).value(tenant.records().seal(key, text, opener)).roots(roots);
    NewRecord accessRecord =
        new NewRecord(access).value(tenant.records().seal(access, text, opener)).roots(roots);
    tenant
        .transact(
            new Transaction()
                .then(
                    Step.issue(
                        new NewFamily("alice", "web").id(family).idle(Duration.ofMinutes(5)),
                        OpaqueToken.of(value[3])),
                    Step.putRecord(
                        record
                            .expiresAt(later)
                            .indexKey(SECRET.digest(value[0]))
                            .indexKey(SECRET.digest(value[1]))
                            .ifAbsent()),
                    Step.putRecord(
                        accessRecord.expiresAt(later).indexKey(key.digest()).madeFrom(key))))
        .orElseThrow();

    assertEquals(stored, withoutMark(service.findById(stored.getId())));
    List<String> types = List.of("state", "code", "access_token", "refresh_token");
    for (int type = 0; type < types.size(); type++) {
      assertFound(stored, value[type], types.get(type));
    }

    OAuth2Authorization found = service.findByToken(value[3], OAuth2TokenType.REFRESH_TOKEN);
    OAuth2Authorization refreshed =
        OAuth2Authorization.from(found).token(new OAuth2RefreshToken(value[4], now, later)).build();
    service.save(refreshed);
    assertFound(withoutMark(refreshed), value[4], "refresh_token");
    assertFound(withoutMark(refreshed), value[1], "code");

    // Processes of the older release still find the authorization.
    assertEquals(family, service.familyId(service.findById(stored.getId())));
    assertEquals(2, tenant.records().get(key).orElseThrow().version());
    Pepper fresh = Pepper.of("the secret that replaces it");
    for (List<Pepper> secrets : List.of(List.of(fresh, SECRET), List.of(fresh))) {
      JetonOAuth2AuthorizationService replaced =
          new JetonOAuth2AuthorizationService(
              tenant, new InMemoryRegisteredClientRepository(CLIENT), secrets, null);
      replaced.save(replaced.findByToken(value[4], OAuth2TokenType.REFRESH_TOKEN));
      assertNotNull(replaced.findByToken(value[2], OAuth2TokenType.ACCESS_TOKEN));
    }

    tenant.families().revoke(family, "a test").orElseThrow();
    assertNull(service.findByToken(value[2], OAuth2TokenType.ACCESS_TOKEN));
    assertNull(service.findByToken(value[4], OAuth2TokenType.REFRESH_TOKEN));
  }

  @Test
  void replayCacheAcceptsADpopProofOnlyOnceAcrossInstances() {
    JetonReplayCache cache = new JetonReplayCache(tenant);
    CacheValue proof = new CacheValue(now, now.plusSeconds(30), "thumbprint");
    assertNull(cache.putIfAbsent("a digest", proof));
    assertNotNull(new JetonReplayCache(tenant).putIfAbsent("a digest", proof));
  }
}

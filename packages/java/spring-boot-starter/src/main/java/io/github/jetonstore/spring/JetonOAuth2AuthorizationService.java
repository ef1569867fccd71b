package io.github.jetonstore.spring;

import static org.springframework.security.oauth2.core.endpoint.OAuth2ParameterNames.CODE;
import static org.springframework.security.oauth2.core.endpoint.OAuth2ParameterNames.DEVICE_CODE;
import static org.springframework.security.oauth2.core.endpoint.OAuth2ParameterNames.STATE;
import static org.springframework.security.oauth2.core.endpoint.OAuth2ParameterNames.USER_CODE;

import io.github.jetonstore.Answer;
import io.github.jetonstore.Digest;
import io.github.jetonstore.Family;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.NewFamily;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.RefreshContext;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.Refusal.Code;
import io.github.jetonstore.RefusedException;
import io.github.jetonstore.Roots;
import io.github.jetonstore.Rotation;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Tenant;
import io.github.jetonstore.Token;
import io.github.jetonstore.Transaction;
import io.github.jetonstore.TransactionResult;
import io.github.jetonstore.spring.ReadMark.By;
import java.time.Duration;
import java.time.Instant;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.security.oauth2.core.OAuth2AccessToken;
import org.springframework.security.oauth2.core.OAuth2AuthenticationException;
import org.springframework.security.oauth2.core.OAuth2Error;
import org.springframework.security.oauth2.core.OAuth2ErrorCodes;
import org.springframework.security.oauth2.core.OAuth2RefreshToken;
import org.springframework.security.oauth2.core.OAuth2Token;
import org.springframework.security.oauth2.core.endpoint.OAuth2ParameterNames;
import org.springframework.security.oauth2.core.oidc.OidcIdToken;
import org.springframework.security.oauth2.core.oidc.endpoint.OidcParameterNames;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationService;
import org.springframework.security.oauth2.server.authorization.OAuth2TokenType;
import org.springframework.security.oauth2.server.authorization.authentication.OAuth2AuthorizationCodeRequestAuthenticationException;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClient;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.context.AuthorizationServerContextHolder;
import org.springframework.util.Assert;
import org.springframework.util.StringUtils;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;
import tools.jackson.databind.json.JsonMapper;

/**
 * Stores the authorizations of a Spring authorization server in Jeton.
 *
 * <pre>
 * authorization   a record: found by its id, state, code, ID token, device and user code
 * access tokens   a record each, so that parallel refreshes don't overwrite each other's
 * refresh tokens  a family: rotated once, however many callers present one
 * ID tokens       a small record each, as a hint for a logout
 * </pre>
 *
 * <p>The family has the digest of the authorization's id as its own id, so a refresh token leads to
 * the authorization. All records but the hints belong to the family, the user and the client, and
 * end with them. They are sealed: the cluster sees only digests.
 */
public final class JetonOAuth2AuthorizationService implements OAuth2AuthorizationService {
  private static final String KIND = "spring:authorization";
  private static final String ACCESS_KIND = "spring:access-token";

  /** Records with roots end within 400 days. */
  private static final Duration LIFETIME_MAX = Duration.ofDays(399);

  /** An authorization without tokens: the user is reading the consent page. */
  private static final Duration WITHOUT_TOKENS = Duration.ofHours(1);

  /** What has just expired can still be read, so that the client gets the right error. */
  private static final Duration AFTER_EXPIRY = Duration.ofMinutes(1);

  /** How long a request waits for the outcome of a write that the cluster may have stored. */
  private static final Duration REPEAT_FOR = Duration.ofSeconds(60);

  private static final String WRONG_SECRET =
      "the authorizations were stored with another secret: give all instances the same one. "
          + "To replace it, give [old, new] everywhere, and then [new, old]";

  private final Tenant tenant;
  private final RegisteredClientRepository clients;
  private final List<Pepper> secrets;
  private final Duration grace;
  private final AuthorizationFormat format;

  /**
   * The service.
   *
   * @param secret seals what is stored: the same for all instances of the server. Without it,
   *     stored authorizations are lost
   */
  public JetonOAuth2AuthorizationService(
      Tenant tenant, RegisteredClientRepository clients, Pepper secret) {
    this(tenant, clients, secret, null);
  }

  /** The same with another grace than the tenant's: how long a spent refresh token is accepted. */
  public JetonOAuth2AuthorizationService(
      Tenant tenant, RegisteredClientRepository clients, Pepper secret, Duration grace) {
    this(tenant, clients, List.of(secret), grace);
  }

  /** The same with the new secret and those that it replaces: the first one stores, all read. */
  public JetonOAuth2AuthorizationService(
      Tenant tenant, RegisteredClientRepository clients, List<Pepper> secrets, Duration grace) {
    this(tenant, clients, secrets, grace, JetonJsonMapper.builder().build());
  }

  /**
   * The same with your own mapper for principals, attributes and claims: see {@link
   * JetonJsonMapper}.
   */
  public JetonOAuth2AuthorizationService(
      Tenant tenant,
      RegisteredClientRepository clients,
      List<Pepper> secrets,
      Duration grace,
      JsonMapper mapper) {
    Assert.notEmpty(secrets, "secrets cannot be empty");
    this.tenant = Objects.requireNonNull(tenant, "tenant").strict();
    this.clients = Objects.requireNonNull(clients, "clients");
    this.secrets = List.copyOf(secrets);
    this.grace = grace;
    this.format = new AuthorizationFormat(Objects.requireNonNull(mapper, "mapper"));
  }

  /**
   * Saves an authorization with its new tokens.
   *
   * @throws OAuth2AuthenticationException {@code invalid_grant} if it was revoked, its code was
   *     exchanged by another request, or its refresh token was stolen
   * @throws IllegalStateException if the mapper can't read it back. Nothing is saved then
   */
  @Override
  public void save(OAuth2Authorization authorization) {
    Assert.notNull(authorization, "authorization cannot be null");
    ReadMark read = ReadMark.of(authorization);
    if (read != null && read.by == By.LOGOUT_HINT) {
      if (!authorization.getToken(OidcIdToken.class).isInvalidated()) {
        throw new OAuth2AuthenticationException(OAuth2ErrorCodes.INVALID_GRANT);
      }
      tenant
          .transact(new Transaction().then(hintSteps(authorization, key(read.family))))
          .orElseThrow();
      return;
    }
    ReadMark unread = new ReadMark(By.ID, 0, 0, null, familyId(authorization));
    Optional<Refusal> refusal = save(authorization, read == null ? unread : read);
    Code code = refusal.map(Refusal::code).orElse(null);
    // It may be an update by a caller who has not read it through this service.
    boolean isUnread = read == null && code == Code.ALREADY_EXISTS;
    if (isUnread || code == Code.VERSION_MISMATCH && hasOnlyCode(authorization)) {
      OAuth2Authorization known = findById(authorization.getId());
      // After a double click on the consent page, the browser follows the later response.
      if (known != null
          && (isUnread
              || hasOnlyCode(known)
                  && !valueOf(known, CODE).equals(valueOf(authorization, CODE)))) {
        refusal = save(authorization, ReadMark.of(known));
      }
    }
    if (refusal.isPresent()) {
      throw error(refusal.get());
    }
  }

  private static boolean hasOnlyCode(OAuth2Authorization authorization) {
    var code = authorization.getToken(AuthorizationFormat.TOKENS.get(CODE));
    return code != null && code.isActive() && authorization.getAccessToken() == null;
  }

  private Optional<Refusal> save(OAuth2Authorization authorization, ReadMark read) {
    RecordKey key = key(read.family);
    OAuth2Authorization.Token<OAuth2RefreshToken> refresh = authorization.getRefreshToken();
    if (refresh != null && refresh.isInvalidated() && read.refreshToken != null) {
      // Its records belong to the family, and end with it.
      tenant.families().revoke(read.family, "revoked by its client").orElseThrow();
      return Optional.empty();
    }
    RegisteredClient registered = client(authorization.getRegisteredClientId());
    String client = registered.getClientId();
    String refreshToken = refresh == null ? null : refresh.getToken().getTokenValue();
    Transaction steps = new Transaction();
    Step<Rotation<OpaqueToken>> rotation = null;
    if (refreshToken != null && read.refreshToken == null) {
      NewFamily family = family(authorization, client).id(read.family);
      steps.then(Step.issue(family, OpaqueToken.of(refreshToken)));
    } else if (refreshToken != null && !refreshToken.equals(read.refreshToken)) {
      RefreshContext context = new RefreshContext(client).adopt();
      rotation =
          Step.refresh(OpaqueToken.of(read.refreshToken), OpaqueToken.of(refreshToken), context);
      steps.then(rotation);
    }
    Roots roots = Roots.NONE.withSubject(authorization.getPrincipalName()).withClient(client);
    if (refreshToken != null) {
      roots = roots.withFamily(read.family);
    }
    // An authorization of an older version keeps its family, and is stored as that version does.
    boolean isOld = !read.family.equals(hex(Digest.of(authorization.getId())));
    byte[] written = format.write(ReadMark.without(authorization), registered);
    Step<Long> put = null;
    if (read.by != By.ACCESS_TOKEN) {
      NewRecord record = record(key, written, roots, expiresAt(authorization));
      indexKeys(authorization, isOld).forEach(record::indexKey);
      if (read.version > 0 && read.by == By.ID) {
        // Of two requests with one code, one gets tokens.
        record.ifVersion(read.version);
      } else if (read.version == 0) {
        record.ifAbsent();
      }
      put = Step.putRecord(record);
      steps.then(put).then(hintSteps(authorization, key));
    }
    OAuth2Authorization.Token<OAuth2AccessToken> access = authorization.getAccessToken();
    if (access != null) {
      String value = access.getToken().getTokenValue();
      RecordKey accessKey = new RecordKey(ACCESS_KIND, digest(value, isOld));
      OAuth2Authorization stored = null;
      if (access.isInvalidated()) {
        deny(access, client);
      } else if (rotation == null && read.hasAccessToken) {
        // Only the token's own record says that it was revoked, and must go on saying so.
        stored = find(ACCESS_KIND, value, By.ACCESS_TOKEN);
      }
      boolean wasRevoked = stored != null && stored.getAccessToken().isInvalidated();
      byte[] text = wasRevoked ? format.write(ReadMark.without(stored), registered) : written;
      NewRecord record = record(accessKey, text, roots, end(access.getToken()));
      // The record of an older version may move to the key of a new secret.
      if (stored != null && !isOld) {
        record.ifVersion(ReadMark.of(stored).version);
      }
      steps.then(Step.putRecord(record.indexKey(key.digest()).madeFrom(key)));
    }
    TransactionResult done = read.version > 0 ? settle(steps) : tenant.transact(steps);
    if (done instanceof TransactionResult.Stopped stopped) {
      return Optional.of(stopped.refusal());
    }
    TransactionResult.Performed performed = done.orElseThrow();
    if (rotation != null
        && performed.answer(rotation) instanceof Rotation.Next<OpaqueToken> next
        && next.how() == Rotation.How.REPLAYED) {
      // More than a hundred callers had this token. The client can retry.
      String why = "too many requests have used this refresh token at once";
      throw new OAuth2AuthenticationException(
          new OAuth2Error(OAuth2ErrorCodes.TEMPORARILY_UNAVAILABLE, why, null));
    }
    if (put != null) {
      read.version = performed.answer(put);
    }
    read.refreshToken = refreshToken;
    read.hasAccessToken = access != null;
    return Optional.empty();
  }

  /** If a refresh or a code's exchange failed but was stored, its retry could count as theft. */
  private TransactionResult settle(Transaction steps) {
    Tenant named = tenant.withRequestId(Digest.of(OpaqueToken.random().expose()).expose());
    try {
      return named.transact(steps);
    } catch (JetonException e) {
      if (e.outcomeKnown() || !e.retriable()) {
        throw e;
      }
      return named.withTimeout(REPEAT_FOR).transact(steps);
    }
  }

  /** Keeps the ID token for a logout, both by itself and as the newest one of its login. */
  private Step<?>[] hintSteps(OAuth2Authorization authorization, RecordKey key) {
    OAuth2Authorization.Token<OidcIdToken> id = authorization.getToken(OidcIdToken.class);
    if (id == null) {
      return new Step<?>[0];
    }
    Digest token = Digest.of(id.getToken().getTokenValue());
    if (id.isInvalidated()) {
      return new Step<?>[] {Step.deleteRecords(new RecordKey(LogoutHint.KIND, token))};
    }
    Instant afterToken = capped(end(id.getToken()).plus(LogoutHint.AFTER_TOKEN));
    Instant afterLogin = capped(expiresAt(authorization).plus(LogoutHint.AFTER_LOGIN));
    return new Step<?>[] {
      LogoutHint.put(tenant.records(), authorization, key, token, afterToken),
      LogoutHint.put(tenant.records(), authorization, key, key.digest(), afterLogin)
    };
  }

  /** Revokes an access token also for resource servers, which know it only by its claims. */
  private void deny(OAuth2Authorization.Token<OAuth2AccessToken> access, String client) {
    Instant end = Objects.requireNonNullElse(access.getToken().getExpiresAt(), Instant.EPOCH);
    Object id = access.getClaims() == null ? null : access.getClaims().get("jti");
    if (id == null) {
      return;
    }
    try {
      tenant.access().revoke(id.toString(), client, end).orElseThrow();
    } catch (JetonException e) {
      if (!e.reason().equals("INVALID_REQUEST")) {
        throw e;
      }
      // It outlasts the tenant's access_ttl_max, so it is denied for that long.
      tenant.access().revoke(id.toString(), client, Instant.EPOCH).orElseThrow();
    }
  }

  /** Removes an authorization with all its tokens. */
  @Override
  public void remove(OAuth2Authorization authorization) {
    Assert.notNull(authorization, "authorization cannot be null");
    String family = familyId(authorization);
    RecordKey key = key(family);
    ReadMark read = ReadMark.of(authorization);
    if (read != null && read.by == By.LOGOUT_HINT) {
      // Its login may still be active, with tokens that the hint doesn't have.
      Answer<StoredRecord> login = tenant.records().includingSuspended().get(key);
      Optional.ofNullable(read(login, By.ID, null)).ifPresent(this::remove);
    }
    Transaction steps = new Transaction();
    if (authorization.getToken(OidcIdToken.class) != null) {
      steps.then(Step.deleteRecords(new RecordKey(LogoutHint.KIND, key.digest())));
    }
    steps.then(Step.deleteRecords(new RecordKey(ACCESS_KIND, key.digest())));
    steps.then(Step.deleteRecord(key));
    if (authorization.getRefreshToken() != null) {
      steps.then(Step.revokeFamily(family, "removed"));
    } else if (authorization.getAccessToken() != null) {
      // Its OAuth client may have been deleted first.
      Optional.ofNullable(clients.findById(authorization.getRegisteredClientId()))
          .ifPresent(client -> deny(authorization.getAccessToken(), client.getClientId()));
    }
    tenant.transact(steps).orElseThrow();
  }

  @Override
  public OAuth2Authorization findById(String id) {
    Assert.hasText(id, "id cannot be empty");
    return find(KIND, id, By.ID);
  }

  @Override
  public OAuth2Authorization findByToken(String token, OAuth2TokenType tokenType) {
    Assert.hasText(token, "token cannot be empty");
    if (tokenType == null) {
      return Optional.ofNullable(find(ACCESS_KIND, token, By.ACCESS_TOKEN))
          .or(() -> Optional.ofNullable(findByRefreshToken(token, false)))
          .or(() -> Optional.ofNullable(findByOther(token, null)))
          .or(() -> isRevoking() ? findHint(token) : Optional.empty())
          .orElseGet(() -> endIfRevoking(token));
    }
    return switch (tokenType.getValue()) {
      case OAuth2ParameterNames.ACCESS_TOKEN -> find(ACCESS_KIND, token, By.ACCESS_TOKEN);
      case OAuth2ParameterNames.REFRESH_TOKEN -> findByRefreshToken(token, true);
      case OidcParameterNames.ID_TOKEN ->
          Optional.ofNullable(findByOther(token, tokenType.getValue()))
              .or(() -> findHint(token))
              .orElse(null);
      default -> findByOther(token, tokenType.getValue());
    };
  }

  /** By the key of a record. */
  private OAuth2Authorization find(String kind, String key, By by) {
    return first(keys(kind, key, null).map(it -> read(tenant.records().get(it), by, null)));
  }

  /** A spent token is found only to be revoked, or rotated, which shows whether it was stolen. */
  private OAuth2Authorization findByRefreshToken(String token, boolean isRefreshing) {
    Answer<Family> newest = tenant.tokens().validate(token);
    boolean isSpent = newest.isRefusedWith(Code.SPENT);
    return found(isSpent ? tenant.families().get(Token.parse(token).orElseThrow()) : newest)
        .filter(family -> family.ended().isEmpty())
        .map(family -> read(tenant.records().get(key(family.id())), By.REFRESH_TOKEN, token))
        .filter(found -> !isSpent || isRevoking() || (isRefreshing && rotates(found)))
        .orElse(null);
  }

  private boolean rotates(OAuth2Authorization authorization) {
    return !client(authorization.getRegisteredClientId()).getTokenSettings().isReuseRefreshTokens();
  }

  private Optional<OAuth2Authorization> findHint(String idToken) {
    // A hint grants nothing, and a suspended user must be able to log out.
    RecordKey key = RecordKey.of(LogoutHint.KIND, idToken);
    return found(tenant.records().includingSuspended().newest(key))
        .flatMap(record -> LogoutHint.open(tenant.records(), record, idToken))
        .map(hint -> hint.toAuthorization(client(hint.client()), idToken));
  }

  private OAuth2Authorization findByOther(String value, String type) {
    OAuth2Authorization found =
        first(keys(KIND, value, type).map(it -> read(tenant.records().newest(it), By.ID, null)));
    return found != null && (type == null || value.equals(valueOf(found, type))) ? found : null;
  }

  private static OAuth2Authorization first(Stream<OAuth2Authorization> found) {
    return found.filter(Objects::nonNull).findFirst().orElse(null);
  }

  /** What a value may be found by: see {@link #digest}. */
  private Stream<RecordKey> keys(String kind, String value, String type) {
    Stream<RecordKey> peppered = secrets.stream().map(it -> new RecordKey(kind, it.digest(value)));
    return USER_CODE.equals(type)
        ? peppered
        : Stream.concat(Stream.of(RecordKey.of(kind, value)), peppered);
  }

  /** What a value is stored as. Only user codes can be guessed, but older versions pepper all. */
  private Digest digest(String value, boolean isPeppered) {
    return isPeppered ? secrets.get(0).digest(value) : Digest.of(value);
  }

  private OAuth2Authorization read(Answer<StoredRecord> answer, By by, String refreshToken) {
    StoredRecord record = found(answer).orElse(null);
    if (record == null) {
      return null;
    }
    byte[] text =
        secrets.stream()
            .map(secret -> tenant.records().open(record.key(), record.value(), secret.opener(KIND)))
            .flatMap(Optional::stream)
            .findFirst()
            .orElseThrow(() -> new UnreadableAuthorizationException(WRONG_SECRET, null));
    OAuth2Authorization authorization = format.read(text, this::client);
    OAuth2Authorization.Builder result = OAuth2Authorization.from(authorization);
    OAuth2Authorization.Token<OAuth2RefreshToken> newest = authorization.getRefreshToken();
    if (refreshToken != null && newest != null) {
      // To Spring, the presented token is the authorization's.
      OAuth2RefreshToken stored = newest.getToken();
      result.refreshToken(
          new OAuth2RefreshToken(refreshToken, stored.getIssuedAt(), stored.getExpiresAt()));
    }
    String known = newest == null ? null : newest.getToken().getTokenValue();
    String presented = refreshToken == null ? known : refreshToken;
    Digest family = by == By.ACCESS_TOKEN ? record.indexKeys().get(0) : record.key().digest();
    ReadMark mark = new ReadMark(by, answer.position(), record.version(), presented, hex(family));
    mark.hasAccessToken = authorization.getAccessToken() != null;
    return mark.addTo(result).build();
  }

  /** What was found; empty if there is nothing, or it was revoked. */
  private static <T> Optional<T> found(Answer<T> answer) {
    return answer.isRefusedWith(Code.NOT_FOUND, Code.REVOKED, Code.EXPIRED, Code.SUSPENDED)
        ? Optional.empty()
        : Optional.of(answer.orElseThrow());
  }

  /**
   * Ends a token that the revocation endpoint didn't find: a suspension hides it only for a while.
   */
  private OAuth2Authorization endIfRevoking(String token) {
    if (!isRevoking()) {
      return null;
    }
    String caller = SecurityContextHolder.getContext().getAuthentication().getName();
    Records records = tenant.records().includingSuspended();
    OAuth2Authorization byAccessToken =
        first(
            keys(ACCESS_KIND, token, null)
                .map(key -> read(records.get(key), By.ACCESS_TOKEN, null)));
    if (byAccessToken != null) {
      requireOwner(byAccessToken, caller);
      deny(byAccessToken.getAccessToken(), caller);
    }
    OAuth2Authorization byCode =
        first(keys(KIND, token, null).map(key -> read(records.newest(key), By.ID, null)));
    if (byCode != null && byCode.getAccessToken() == null) {
      requireOwner(byCode, caller);
      remove(byCode);
    }
    // Nodes before release 0.4.0 don't return a suspended record, but they delete it.
    keys(ACCESS_KIND, token, null).forEach(key -> records.delete(key).orElseThrow());
    // The cluster refuses that for the token of another OAuth client.
    tenant.tokens().revoke(token, caller);
    return null;
  }

  private void requireOwner(OAuth2Authorization authorization, String caller) {
    if (!client(authorization.getRegisteredClientId()).getClientId().equals(caller)) {
      throw new OAuth2AuthenticationException(OAuth2ErrorCodes.INVALID_CLIENT);
    }
  }

  /** Spring looks a token up in the same way for an introspection and for a revocation. */
  private static boolean isRevoking() {
    var server = AuthorizationServerContextHolder.getContext();
    return server != null
        && RequestContextHolder.getRequestAttributes() instanceof ServletRequestAttributes web
        && web.getRequest()
            .getRequestURI()
            .endsWith(server.getAuthorizationServerSettings().getTokenRevocationEndpoint());
  }

  private NewFamily family(OAuth2Authorization authorization, String client) {
    // Access tokens end with the family, and the last one may be issued as its refresh token ends.
    Duration idle =
        Stream.of(authorization.getRefreshToken(), authorization.getAccessToken())
            .filter(Objects::nonNull)
            .map(token -> lifetime(token.getToken()))
            .reduce(Duration.ZERO, Duration::plus);
    NewFamily family =
        new NewFamily(authorization.getPrincipalName(), client)
            .idle(idle.compareTo(LIFETIME_MAX) < 0 ? idle : LIFETIME_MAX);
    return grace == null ? family : family.grace(grace);
  }

  /** Spring restarts a refresh token's lifetime with each rotation, as an idle lifetime does. */
  private static Duration lifetime(OAuth2Token token) {
    if (token.getExpiresAt() == null || token.getIssuedAt() == null) {
      return LIFETIME_MAX;
    }
    return Duration.between(token.getIssuedAt(), token.getExpiresAt());
  }

  private NewRecord record(RecordKey key, byte[] text, Roots roots, Instant expiresAt) {
    return new NewRecord(key)
        .value(tenant.records().seal(key, text, secrets.get(0).opener(KIND)))
        .roots(roots)
        .expiresAt(capped(expiresAt));
  }

  private static Instant capped(Instant expiresAt) {
    Instant latest = Instant.now().plus(LIFETIME_MAX);
    return expiresAt.isBefore(latest) ? expiresAt : latest;
  }

  private static Instant expiresAt(OAuth2Authorization authorization) {
    return AuthorizationFormat.TOKENS.values().stream()
        .map(authorization::getToken)
        .filter(Objects::nonNull)
        .map(token -> end(token.getToken()))
        .max(Instant::compareTo)
        .orElseGet(() -> Instant.now().plus(WITHOUT_TOKENS));
  }

  private static Instant end(OAuth2Token token) {
    Instant now = Instant.now();
    Instant end = token.getExpiresAt() == null ? now.plus(LIFETIME_MAX) : token.getExpiresAt();
    return (end.isAfter(now) ? end : now).plus(AFTER_EXPIRY);
  }

  /** Everything that it is found by, besides access and refresh tokens. */
  private List<Digest> indexKeys(OAuth2Authorization authorization, boolean isOld) {
    return Stream.of(STATE, CODE, OidcParameterNames.ID_TOKEN, DEVICE_CODE, USER_CODE)
        .filter(type -> StringUtils.hasText(valueOf(authorization, type)))
        .map(type -> digest(valueOf(authorization, type), isOld || type.equals(USER_CODE)))
        .distinct()
        .toList();
  }

  private static String valueOf(OAuth2Authorization authorization, String type) {
    if (type.equals(STATE)) {
      return authorization.getAttribute(type);
    }
    return Optional.ofNullable(AuthorizationFormat.TOKENS.get(type))
        .map(authorization::getToken)
        .map(token -> token.getToken().getTokenValue())
        .orElse(null);
  }

  /** The family of an authorization's refresh tokens, as access tokens name it. */
  String familyId(OAuth2Authorization authorization) {
    ReadMark read = ReadMark.of(authorization);
    return read == null ? hex(Digest.of(authorization.getId())) : read.family;
  }

  private static String hex(Digest digest) {
    return HexFormat.of().formatHex(digest.expose());
  }

  private static RecordKey key(String family) {
    return new RecordKey(KIND, Digest.ofBytes(HexFormat.of().parseHex(family)));
  }

  private RegisteredClient client(String id) {
    RegisteredClient client = clients.findById(id);
    Assert.state(client != null, () -> "there is no registered client with the id '" + id + "'");
    return client;
  }

  private static RuntimeException error(Refusal refusal) {
    RefusedException cause = new RefusedException(refusal);
    return switch (refusal.code()) {
      case LIMIT_REACHED, INTEGRITY, UNRECOGNIZED -> cause;
      // Spring's authorization endpoint can respond only to this subclass.
      default ->
          new OAuth2AuthorizationCodeRequestAuthenticationException(
              new OAuth2Error(OAuth2ErrorCodes.INVALID_GRANT), cause, null);
    };
  }
}

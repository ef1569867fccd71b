package io.github.jetonstore.spring;

import io.github.jetonstore.Answer;
import io.github.jetonstore.Digest;
import io.github.jetonstore.Family;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.NewFamily;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.RefreshContext;
import io.github.jetonstore.Refusal;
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
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Stream;
import org.springframework.security.oauth2.core.OAuth2AccessToken;
import org.springframework.security.oauth2.core.OAuth2AuthenticationException;
import org.springframework.security.oauth2.core.OAuth2DeviceCode;
import org.springframework.security.oauth2.core.OAuth2Error;
import org.springframework.security.oauth2.core.OAuth2ErrorCodes;
import org.springframework.security.oauth2.core.OAuth2RefreshToken;
import org.springframework.security.oauth2.core.OAuth2Token;
import org.springframework.security.oauth2.core.OAuth2UserCode;
import org.springframework.security.oauth2.core.endpoint.OAuth2ParameterNames;
import org.springframework.security.oauth2.core.oidc.OidcIdToken;
import org.springframework.security.oauth2.core.oidc.endpoint.OidcParameterNames;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationCode;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationService;
import org.springframework.security.oauth2.server.authorization.OAuth2TokenType;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClient;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;
import org.springframework.util.Assert;
import org.springframework.util.StringUtils;

/**
 * Stores the authorizations of a Spring authorization server in Jeton.
 *
 * <pre>
 * authorization   a record: found by its id, state, code, ID token, device and user code
 * access tokens   a record each, so that parallel refreshes don't overwrite each other's
 * refresh tokens  a family: rotated once, however many callers present one
 * </pre>
 *
 * <p>The family has the digest of the authorization's id as its own id, so a refresh token leads to
 * the authorization. All records belong to the family, the user and the client, and end with them.
 * They are sealed: the cluster sees only digests.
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

  private static final String WRONG_SECRET =
      "the authorizations were stored with another secret: give all instances the same one. "
          + "To replace it, give both, the new one first";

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
    Assert.notEmpty(secrets, "secrets cannot be empty");
    this.tenant = Objects.requireNonNull(tenant, "tenant").strict();
    this.clients = Objects.requireNonNull(clients, "clients");
    this.secrets = List.copyOf(secrets);
    this.grace = grace;
    this.format = new AuthorizationFormat(getClass().getClassLoader());
  }

  /**
   * Saves an authorization with its new tokens.
   *
   * @throws OAuth2AuthenticationException {@code invalid_grant} if it was revoked, its code was
   *     exchanged by another request, or its refresh token was stolen
   */
  @Override
  public void save(OAuth2Authorization authorization) {
    Assert.notNull(authorization, "authorization cannot be null");
    ReadMark read = ReadMark.of(authorization);
    if (read == null) {
      ReadMark unread = new ReadMark(By.ID, 0, 0, null, familyId(authorization));
      Optional<Refusal> refusal = save(authorization, unread);
      if (refusal.isEmpty()) {
        return;
      }
      OAuth2Authorization known = findById(authorization.getId());
      if (refusal.get().code() != Refusal.Code.ALREADY_EXISTS || known == null) {
        throw error(refusal.get());
      }
      // It is an update by a caller who has not read it through this service.
      read = ReadMark.of(known);
    }
    save(authorization, read)
        .ifPresent(
            refusal -> {
              throw error(refusal);
            });
  }

  private Optional<Refusal> save(OAuth2Authorization authorization, ReadMark read) {
    RecordKey key = key(read.family);
    OAuth2Authorization.Token<OAuth2RefreshToken> refresh = authorization.getRefreshToken();
    if (refresh != null && refresh.isInvalidated() && read.refreshToken != null) {
      // Its records belong to the family, and end with it.
      tenant.families().revoke(read.family, "revoked by its client").orElseThrow();
      return Optional.empty();
    }
    String client = client(authorization.getRegisteredClientId()).getClientId();
    String refreshToken = refresh == null ? null : refresh.getToken().getTokenValue();
    List<Step<?>> steps = new ArrayList<>();
    Step<Rotation<OpaqueToken>> rotation = null;
    if (refreshToken != null && read.refreshToken == null) {
      NewFamily family = family(authorization, client).id(read.family);
      steps.add(Step.issue(family, OpaqueToken.of(refreshToken)));
    } else if (refreshToken != null && !refreshToken.equals(read.refreshToken)) {
      rotation =
          Step.refresh(
              OpaqueToken.of(read.refreshToken),
              OpaqueToken.of(refreshToken),
              new RefreshContext(client).adopt());
      steps.add(rotation);
    }
    Roots roots = Roots.NONE.withSubject(authorization.getPrincipalName()).withClient(client);
    if (refreshToken != null) {
      roots = roots.withFamily(read.family);
    }
    // An authorization of an older version keeps its family, and is stored as that version does.
    boolean isOld = !read.family.equals(hex(Digest.of(authorization.getId())));
    byte[] written = format.write(withoutMark(authorization));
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
      steps.add(put);
    }
    OAuth2Authorization.Token<OAuth2AccessToken> access = authorization.getAccessToken();
    if (access != null) {
      if (access.isInvalidated()) {
        deny(access, client);
      }
      String value = access.getToken().getTokenValue();
      RecordKey accessKey = new RecordKey(ACCESS_KIND, digest(value, isOld));
      Instant end = end(access.getToken());
      steps.add(
          Step.putRecord(
              record(accessKey, written, roots, end).indexKey(key.digest()).madeFrom(key)));
    }
    TransactionResult done = tenant.transact(new Transaction().then(steps.toArray(Step<?>[]::new)));
    if (done instanceof TransactionResult.Stopped stopped) {
      return Optional.of(stopped.refusal());
    }
    TransactionResult.Performed performed = done.orElseThrow();
    if (rotation != null
        && performed.answer(rotation) instanceof Rotation.Next<OpaqueToken> next
        && next.how() == Rotation.How.REPLAYED) {
      // More than a hundred callers had this token. The client can retry.
      throw new OAuth2AuthenticationException(
          new OAuth2Error(
              OAuth2ErrorCodes.TEMPORARILY_UNAVAILABLE,
              "too many requests have used this refresh token at once",
              null));
    }
    if (put != null) {
      read.version = performed.answer(put);
    }
    read.refreshToken = refreshToken;
    return Optional.empty();
  }

  /** Revokes an access token also for resource servers, which know it only by its claims. */
  private void deny(OAuth2Authorization.Token<OAuth2AccessToken> access, String client) {
    Instant end = access.getToken().getExpiresAt();
    Object id = access.getClaims() == null ? null : access.getClaims().get("jti");
    if (id == null || end == null) {
      return;
    }
    try {
      tenant.access().revoke(id.toString(), client, end).orElseThrow();
    } catch (JetonException e) {
      // It lasts longer than the tenant's access tokens may. Introspection still reports it.
      if (!e.reason().equals("INVALID_REQUEST")) {
        throw e;
      }
    }
  }

  /** Removes an authorization with all its tokens. */
  @Override
  public void remove(OAuth2Authorization authorization) {
    Assert.notNull(authorization, "authorization cannot be null");
    String family = familyId(authorization);
    RecordKey key = key(family);
    List<Step<?>> steps = new ArrayList<>();
    steps.add(Step.deleteRecords(new RecordKey(ACCESS_KIND, key.digest())));
    steps.add(Step.deleteRecord(key));
    if (authorization.getRefreshToken() != null) {
      steps.add(Step.revokeFamily(family, "removed"));
    }
    tenant.transact(new Transaction().then(steps.toArray(Step<?>[]::new))).orElseThrow();
  }

  @Override
  public OAuth2Authorization findById(String id) {
    Assert.hasText(id, "id cannot be empty");
    return first(
        digests(id, null),
        digest -> read(tenant.records().get(new RecordKey(KIND, digest)), By.ID, null));
  }

  @Override
  public OAuth2Authorization findByToken(String token, OAuth2TokenType tokenType) {
    Assert.hasText(token, "token cannot be empty");
    if (tokenType == null) {
      return Stream.<Function<String, OAuth2Authorization>>of(
              this::findByAccessToken, this::findByRefreshToken, value -> findByOther(value, null))
          .map(find -> find.apply(token))
          .filter(Objects::nonNull)
          .findFirst()
          .orElse(null);
    }
    if (OAuth2TokenType.ACCESS_TOKEN.equals(tokenType)) {
      return findByAccessToken(token);
    }
    return OAuth2TokenType.REFRESH_TOKEN.equals(tokenType)
        ? findByRefreshToken(token)
        : findByOther(token, tokenType.getValue());
  }

  private OAuth2Authorization findByAccessToken(String token) {
    return first(
        digests(token, null),
        digest ->
            read(tenant.records().get(new RecordKey(ACCESS_KIND, digest)), By.ACCESS_TOKEN, null));
  }

  /** Also by a spent token: only exchanging it shows whether it was stolen. */
  private OAuth2Authorization findByRefreshToken(String token) {
    Optional<Family> family =
        Token.parse(token)
            .flatMap(parsed -> found(tenant.families().get(parsed)))
            .filter(found -> found.ended().isEmpty());
    if (family.isEmpty()) {
      return null;
    }
    return read(tenant.records().get(key(family.get().id())), By.REFRESH_TOKEN, token);
  }

  private OAuth2Authorization findByOther(String value, String type) {
    OAuth2Authorization found =
        first(
            digests(value, type),
            digest -> read(tenant.records().newest(new RecordKey(KIND, digest)), By.ID, null));
    return found != null && (type == null || value.equals(valueOf(found, type))) ? found : null;
  }

  private static OAuth2Authorization first(
      Stream<Digest> digests, Function<Digest, OAuth2Authorization> find) {
    return digests.map(find).filter(Objects::nonNull).findFirst().orElse(null);
  }

  /** What a value may be found by: see {@link #digest}. */
  private Stream<Digest> digests(String value, String type) {
    Stream<Digest> peppered = secrets.stream().map(secret -> secret.digest(value));
    return OAuth2ParameterNames.USER_CODE.equals(type)
        ? peppered
        : Stream.concat(Stream.of(Digest.of(value)), peppered);
  }

  /** What a value is stored as. Only user codes can be guessed, but older versions pepper all. */
  private Digest digest(String value, boolean isPeppered) {
    return isPeppered ? secrets.get(0).digest(value) : Digest.of(value);
  }

  private OAuth2Authorization read(Answer<StoredRecord> answer, By by, String refreshToken) {
    Optional<StoredRecord> record = found(answer);
    if (record.isEmpty()) {
      return null;
    }
    byte[] text =
        secrets.stream()
            .flatMap(secret -> open(record.get(), secret).stream())
            .findFirst()
            .orElseThrow(() -> new IllegalStateException(WRONG_SECRET));
    Map<String, Object> json = format.read(text);
    OAuth2Authorization authorization =
        format.authorization(json, client(format.client(json))).build();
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
    Digest family =
        by == By.ACCESS_TOKEN ? record.get().indexKeys().get(0) : record.get().key().digest();
    return new ReadMark(by, answer.position(), record.get().version(), presented, hex(family))
        .addTo(result)
        .build();
  }

  private Optional<byte[]> open(StoredRecord record, Pepper secret) {
    return tenant.records().open(record.key(), record.value(), secret.opener(KIND));
  }

  /** What was found; empty if there is nothing, or it was revoked. */
  private static <T> Optional<T> found(Answer<T> answer) {
    if (answer instanceof Answer.Refused<T> no) {
      return switch (no.refusal().code()) {
        case NOT_FOUND, REVOKED, EXPIRED, SUSPENDED -> Optional.empty();
        default -> throw new RefusedException(no.refusal());
      };
    }
    return answer.toOptional();
  }

  private NewFamily family(OAuth2Authorization authorization, String client) {
    OAuth2RefreshToken token = authorization.getRefreshToken().getToken();
    NewFamily family =
        new NewFamily(authorization.getPrincipalName(), client).idle(lifetime(token));
    return grace == null ? family : family.grace(grace);
  }

  /** Spring restarts a refresh token's lifetime with each rotation, as an idle lifetime does. */
  private static Duration lifetime(OAuth2RefreshToken token) {
    if (token.getExpiresAt() == null || token.getIssuedAt() == null) {
      return LIFETIME_MAX;
    }
    Duration lifetime = Duration.between(token.getIssuedAt(), token.getExpiresAt());
    return lifetime.compareTo(LIFETIME_MAX) < 0 ? lifetime : LIFETIME_MAX;
  }

  private NewRecord record(RecordKey key, byte[] text, Roots roots, Instant expiresAt) {
    Instant latest = Instant.now().plus(LIFETIME_MAX);
    return new NewRecord(key)
        .value(tenant.records().seal(key, text, secrets.get(0).opener(KIND)))
        .roots(roots)
        .expiresAt(expiresAt.isBefore(latest) ? expiresAt : latest);
  }

  private static Instant expiresAt(OAuth2Authorization authorization) {
    return TOKENS.values().stream()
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

  private static final Map<String, Class<? extends OAuth2Token>> TOKENS =
      Map.of(
          OAuth2ParameterNames.CODE,
          OAuth2AuthorizationCode.class,
          OAuth2ParameterNames.ACCESS_TOKEN,
          OAuth2AccessToken.class,
          OAuth2ParameterNames.REFRESH_TOKEN,
          OAuth2RefreshToken.class,
          OidcParameterNames.ID_TOKEN,
          OidcIdToken.class,
          OAuth2ParameterNames.DEVICE_CODE,
          OAuth2DeviceCode.class,
          OAuth2ParameterNames.USER_CODE,
          OAuth2UserCode.class);

  /** Everything that it is found by, besides access and refresh tokens. */
  private List<Digest> indexKeys(OAuth2Authorization authorization, boolean isOld) {
    return Stream.of(
            OAuth2ParameterNames.STATE,
            OAuth2ParameterNames.CODE,
            OidcParameterNames.ID_TOKEN,
            OAuth2ParameterNames.DEVICE_CODE,
            OAuth2ParameterNames.USER_CODE)
        .filter(type -> StringUtils.hasText(valueOf(authorization, type)))
        .map(
            type ->
                digest(
                    valueOf(authorization, type),
                    isOld || type.equals(OAuth2ParameterNames.USER_CODE)))
        .distinct()
        .toList();
  }

  private static String valueOf(OAuth2Authorization authorization, String type) {
    if (type.equals(OAuth2ParameterNames.STATE)) {
      return authorization.getAttribute(type);
    }
    Class<? extends OAuth2Token> tokenClass = TOKENS.get(type);
    OAuth2Authorization.Token<? extends OAuth2Token> token =
        tokenClass == null ? null : authorization.getToken(tokenClass);
    return token == null ? null : token.getToken().getTokenValue();
  }

  private static OAuth2Authorization withoutMark(OAuth2Authorization authorization) {
    return OAuth2Authorization.from(authorization).attributes(ReadMark::remove).build();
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
      default ->
          new OAuth2AuthenticationException(
              new OAuth2Error(OAuth2ErrorCodes.INVALID_GRANT), refusal.message(), cause);
    };
  }
}

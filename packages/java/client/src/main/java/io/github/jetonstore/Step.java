package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import io.github.jetonstore.sealing.Seal;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.util.Arrays;
import java.util.function.BiFunction;
import java.util.function.Function;

/**
 * An operation for a {@link Transaction} or for {@link Tenant#perform}. A step has the same
 * arguments and result as the corresponding direct call.
 *
 * @param <T> the type of the step's result
 */
public final class Step<T> {
  private static final String UNREADABLE_SUCCESSOR =
      "the token is spent, and its successor can't be opened: another client or a newer release"
          + " has sealed it";

  final String method;

  private final Function<Scope, Plan<T>> plan;
  private Scope lastScope;
  private Plan<T> lastPlan;

  private Step(String method, Function<Scope, Plan<T>> plan) {
    this.method = method;
    this.plan = plan;
  }

  /** A request body, and the decoder of its successful response. */
  record Plan<T>(JsonObject request, Function<JsonObject, T> value) {}

  /**
   * {@return a step that creates a family, like {@link Tokens#issue(NewFamily)}}
   *
   * @param family the family to create
   */
  public static Step<IssuedToken<RefreshToken>> issue(NewFamily family) {
    return new Step<>(
        "TokenService/CreateFamily",
        scope -> {
          byte[] secret = RandomBytes.generate(RefreshToken.SECRET_BYTES);
          JsonObject request =
              family.toJsonWithId().put("secretDigest", Hashes.truncatedSha256(secret));
          Function<JsonObject, RefreshToken> first =
              issued -> nativeToken(scope.tenant(), request.bytes("familyId"), 0, secret, issued);
          return planCreation(scope, request, first);
        });
  }

  /**
   * {@return a step that creates a family of opaque tokens}
   *
   * @param family the family to create
   * @param first the first token, which your server has generated
   */
  public static Step<IssuedToken<OpaqueToken>> issue(NewFamily family, OpaqueToken first) {
    JsonObject request =
        family.toJsonWithId().put("secretDigest", first.digest()).put("opaque", true);
    return new Step<>(
        "TokenService/CreateFamily", scope -> planCreation(scope, request.copy(), issued -> first));
  }

  /**
   * {@return a step that exchanges a token for its successor} A transaction may rotate each family
   * only once.
   *
   * @param token the refresh token that the client presented
   * @param context the requesting client and its proof of possession
   */
  public static Step<Rotation<RefreshToken>> refresh(RefreshToken token, RefreshContext context) {
    return new Step<>(
        "TokenService/Rotate",
        scope -> {
          byte[] secret = RandomBytes.generate(RefreshToken.SECRET_BYTES);
          if (context.adopts) {
            scope.throwIfStrict("adopt", new IllegalArgumentException("adopt needs opaque tokens"));
          }
          String tenant = scope.tenant();
          String client = context.json().text("client");
          Seal seal =
              Seal.ofNative(tenant, token.family(), token.generation(), client, token.secret());
          BiFunction<byte[], JsonObject, RefreshToken> next =
              (successorSecret, issued) ->
                  nativeToken(
                      tenant, token.family(), token.generation() + 1, successorSecret, issued);
          return planRotation(context.json().copy(), token, seal, secret, next);
        });
  }

  /**
   * {@return a step that exchanges an opaque token for a given successor} A transaction may rotate
   * each family only once.
   *
   * @param token the refresh token that the client presented
   * @param successor the next token, which your server has generated
   * @param context the requesting client and its proof of possession
   */
  public static Step<Rotation<OpaqueToken>> refresh(
      OpaqueToken token, OpaqueToken successor, RefreshContext context) {
    return new Step<>(
        "TokenService/Rotate",
        scope -> {
          JsonObject request = context.json().copy();
          if (context.adopts) {
            request.put("losers", "LOSERS_ADOPT");
          }
          Seal seal = Seal.ofOpaque(scope.tenant(), request.text("client"), token.expose());
          BiFunction<byte[], JsonObject, OpaqueToken> next =
              (successorSecret, issued) ->
                  OpaqueToken.of(new String(successorSecret, StandardCharsets.UTF_8));
          return planRotation(request, token, seal, Hashes.utf8(successor.expose()), next);
        });
  }

  /**
   * {@return a step that confirms the receipt of a token, like {@link Tokens#touch}}
   *
   * @param token the refresh token that the client presented
   */
  public static Step<Done> touch(Token token) {
    JsonObject request = new JsonObject().put("token", token.toWireFormat());
    return withFixedRequest("TokenService/Touch", request, response -> Done.DONE);
  }

  /**
   * {@return a step that updates a family, like {@link Families#update}}
   *
   * @param change the update to apply
   */
  public static Step<Long> updateFamily(FamilyChange change) {
    return withFixedRequest(
        "TokenService/UpdateFamily", change.json(), json -> json.number("version"));
  }

  /**
   * {@return a step that revokes a family, like {@link Families#revoke}}
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @param reason your explanation, which the cluster returns when it later refuses an affected
   *     token or session. May be empty
   */
  public static Step<RevocationResult> revokeFamily(String familyId, String reason) {
    JsonObject request = new JsonObject().putHex("familyId", familyId).put("reason", reason);
    return withFixedRequest("RevocationService/RevokeFamily", request, RevocationResult::of);
  }

  /**
   * {@return a step that revokes a family, and reports a theft} Use it if your framework rotates
   * the tokens itself, and has detected a reuse. Clusters before release 0.4.0 only revoke the
   * family.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @param reason your explanation, which later refusals contain. May be empty
   * @param reusedFrom where the spent token was presented again
   */
  public static Step<RevocationResult> revokeReusedFamily(
      String familyId, String reason, Origin reusedFrom) {
    JsonObject request = new JsonObject().putHex("familyId", familyId).put("reason", reason);
    request.put("reusedFrom", reusedFrom.json());
    return withFixedRequest("RevocationService/RevokeFamily", request, RevocationResult::of);
  }

  /**
   * {@return a step that deletes a record, and reports a theft from its subject} Use it if you keep
   * a login in a record, and have detected a reuse of its refresh token. Clusters before release
   * 0.4.0 only delete the record.
   *
   * @param key the record's kind and key
   * @param reusedFrom where the spent token was presented again
   */
  public static Step<Boolean> deleteReusedRecord(RecordKey key, Origin reusedFrom) {
    JsonObject request = key.json("key").put("reusedFrom", reusedFrom.json());
    return withFixedRequest("RecordService/DeleteRecord", request, json -> json.flag("existed"));
  }

  /**
   * {@return a step that creates or replaces a record, like {@link Records#put}}
   *
   * @param record the record to store
   */
  public static Step<Long> putRecord(NewRecord record) {
    return withFixedRequest(
        "RecordService/PutRecord", record.json().copy(), json -> json.number("version"));
  }

  /**
   * {@return a step that updates a record, like {@link Records#update}}
   *
   * @param change the update to apply
   */
  public static Step<Long> updateRecord(RecordChange change) {
    return withFixedRequest(
        "RecordService/UpdateRecord", change.json(), json -> json.number("version"));
  }

  /**
   * {@return a step that deletes a record, like {@link Records#delete(RecordKey)}}
   *
   * @param key the record's kind and key
   */
  public static Step<Boolean> deleteRecord(RecordKey key) {
    return withFixedRequest(
        "RecordService/DeleteRecord", key.json("key"), json -> json.flag("existed"));
  }

  /**
   * {@return a step that deletes a record if it is unchanged, like {@link
   * Records#delete(StoredRecord)}}
   *
   * @param read the record as it was read
   */
  public static Step<Boolean> deleteRecord(StoredRecord read) {
    JsonObject request =
        read.key()
            .json("key")
            .put("version", read.version())
            .put("createdPosition", read.createdPosition());
    return withFixedRequest("RecordService/DeleteRecord", request, json -> json.flag("existed"));
  }

  /**
   * {@return a step that deletes all records with an index key} It must precede any step that
   * stores a record with that index key.
   *
   * @param indexKey the record kind and the index key
   */
  public static Step<Done> deleteRecords(RecordKey indexKey) {
    return withFixedRequest(
        "RecordService/DeleteRecords", indexKey.json("indexKey"), json -> Done.DONE);
  }

  /**
   * {@return a step that consumes a record} To create a family from a code, use {@link
   * NewFamily#code} instead, which links the two.
   *
   * @param consumption the record's key and preconditions
   */
  public static Step<ConsumedRecord> consume(Consumption consumption) {
    JsonObject request = new JsonObject().put("record", consumption.json().copy());
    return withFixedRequest(
        "RecordService/Consume", request, json -> ConsumedRecord.of(outcome(json, "first")));
  }

  /**
   * {@return a step that refuses a replayed proof, like {@link Records#seenOnce}}
   *
   * @param id the record kind under which such proofs are stored, and the proof's id ({@code jti})
   * @param issuer the proof's issuer ({@code iss})
   * @param expiresAt the absolute expiry time
   */
  public static Step<Done> seenOnce(RecordKey id, String issuer, Instant expiresAt) {
    JsonObject request = id.json("key").put("issuer", issuer).put("expiresAtUnixMs", expiresAt);
    return withFixedRequest("RecordService/SeenOnce", request, json -> Done.DONE);
  }

  /**
   * {@return a step that refuses a replayed proof with a known time of issue} All nodes must run
   * release 0.4.0 or later.
   *
   * @param id the record kind under which such proofs are stored, and the proof's id ({@code jti})
   * @param issuer the proof's issuer ({@code iss})
   * @param expiresAt the absolute expiry time
   * @param issuedAt the time of issue ({@code iat})
   */
  public static Step<Done> seenOnce(
      RecordKey id, String issuer, Instant expiresAt, Instant issuedAt) {
    JsonObject request = id.json("key").put("issuer", issuer).put("expiresAtUnixMs", expiresAt);
    request.put("issuedAtUnixMs", issuedAt);
    return withFixedRequest("RecordService/SeenOnce", request, json -> Done.DONE);
  }

  /**
   * {@return a step that starts a session, like {@link Sessions#create}}
   *
   * @param session the session to start
   */
  public static Step<SessionEnds> createSession(NewSession session) {
    return withFixedRequest("SessionService/CreateSession", session.json(), SessionEnds::of);
  }

  /**
   * {@return a step that renews or updates a session, like {@link Sessions#touch(SessionChange)}}
   *
   * @param change the update to apply
   */
  public static Step<Long> touchSession(SessionChange change) {
    return withFixedRequest(
        "SessionService/TouchSession",
        change.json(),
        json -> outcome(json, "touched").number("version"));
  }

  /**
   * {@return a step that ends a session, like {@link Sessions#end}}
   *
   * @param session the session's id ({@code sid})
   * @param reason your explanation, which the cluster returns when it later refuses an affected
   *     token or session. May be empty
   */
  public static Step<SessionEnd> endSession(String session, String reason) {
    JsonObject request = new JsonObject().put("session", session).put("reason", reason);
    return withFixedRequest(
        "SessionService/EndSession", request, json -> SessionEnd.of(outcome(json, "ended")));
  }

  /**
   * Builds the step's request, generating any token secrets. A retry under the same request id gets
   * the cached request, so that it sends the same secrets.
   */
  synchronized Plan<T> plan(Scope scope) {
    if (scope.requestId() == null) {
      return plan.apply(scope);
    }
    if (lastScope == null
        || !Arrays.equals(lastScope.requestId(), scope.requestId())
        || !lastScope.tenant().equals(scope.tenant())) {
      lastPlan = plan.apply(scope);
      lastScope = scope;
    }
    return lastPlan;
  }

  /** Returns the step's field name in a transaction request. */
  String name() {
    String name = method.substring(method.indexOf('/') + 1);
    return Character.toLowerCase(name.charAt(0)) + name.substring(1);
  }

  /** Decodes a response into a value or a refusal. */
  static <T> Answer<T> answer(JsonObject response, Function<JsonObject, T> value) {
    JsonObject header = response.has("read") ? response.object("read") : response;
    long position = header.number("position");
    if (response.has("refusal")) {
      Refusal refusal = RefusalReader.read(response.object("refusal"));
      return new Answer.Refused<>(refusal, position);
    }
    if (position == 0) {
      throw JetonException.malformed("it has neither a position nor a refusal");
    }
    return new Answer.Accepted<>(value.apply(response), position);
  }

  /** Returns a required field of a successful response. */
  static JsonObject outcome(JsonObject response, String name) {
    return requireAnyField(response, name).object(name);
  }

  /** Returns the response, or throws if it has none of the given fields. */
  static JsonObject requireAnyField(JsonObject response, String... names) {
    if (Arrays.stream(names).noneMatch(response::has)) {
      throw JetonException.malformed("it lacks the member " + String.join(" or ", names));
    }
    return response;
  }

  private static <T> Step<T> withFixedRequest(
      String method, JsonObject request, Function<JsonObject, T> value) {
    return new Step<>(method, scope -> new Plan<>(request.copy(), value));
  }

  private static <T> Plan<IssuedToken<T>> planCreation(
      Scope scope, JsonObject request, Function<JsonObject, T> first) {
    if (request.has("session") && request.text("session").isEmpty()) {
      String problem = "session is empty: leave it out if the family shall outlast all sessions";
      scope.throwIfStrict("session", new IllegalArgumentException(problem));
    }
    return new Plan<>(request, response -> decodeIssuedToken(response, "created", first));
  }

  /** Plans a rotation. {@code next} builds the successor from its secret and the response. */
  private static <T> Plan<Rotation<T>> planRotation(
      JsonObject request,
      Token token,
      Seal seal,
      byte[] secret,
      BiFunction<byte[], JsonObject, T> next) {
    byte[] sealed = seal.seal(secret, RandomBytes::generate);
    JsonObject successor =
        new JsonObject().put("secretDigest", Hashes.truncatedSha256(secret)).put("seal", sealed);
    request.put("token", token.toWireFormat()).put("successor", successor);
    return new Plan<>(request, response -> decodeRotation(request, response, seal, secret, next));
  }

  private static <T> Rotation<T> decodeRotation(
      JsonObject request,
      JsonObject response,
      Seal seal,
      byte[] secret,
      BiFunction<byte[], JsonObject, T> next) {
    if (response.has("superseded")) {
      return new Rotation.Superseded<>(response.object("superseded").number("headGeneration"));
    }

    if (!response.has("replayed")) {
      boolean adopted = request.has("losers") && response.has("adopted");
      return new Rotation.Next<>(
          adopted ? Rotation.How.ADOPTED : Rotation.How.ROTATED,
          decodeIssuedToken(
              response, adopted ? "adopted" : "rotated", issued -> next.apply(secret, issued)));
    }

    JsonObject replay = response.object("replayed").put("position", response.number("position"));
    byte[] successorSecret =
        seal.open(replay.bytes("seal"))
            .orElseThrow(() -> JetonException.unreadable(UNREADABLE_SUCCESSOR));
    // The cluster reports a replay. If the stored successor has the secret that this call
    // generated, an earlier attempt of this same call rotated the token, so report ROTATED.
    return new Rotation.Next<>(
        Arrays.equals(successorSecret, secret) ? Rotation.How.ROTATED : Rotation.How.REPLAYED,
        decodeIssuedToken(replay, "token", issued -> next.apply(successorSecret, issued)));
  }

  private static <T> IssuedToken<T> decodeIssuedToken(
      JsonObject response, String name, Function<JsonObject, T> token) {
    JsonObject issued = outcome(response, name);
    return new IssuedToken<>(
        token.apply(issued),
        issued.hex("familyId"),
        issued.number("generation"),
        response.number("position"),
        issued.instant("expiresAtUnixMs"),
        issued.instant("idleExpiresAtUnixMs"),
        response.listOfHex("evictedFamilyIds"));
  }

  private static RefreshToken nativeToken(
      String tenant, byte[] family, long generation, byte[] secret, JsonObject issued) {
    byte[] mac = issued.bytes("mac");
    if (issued.number("generation") != generation
        || !Arrays.equals(issued.bytes("familyId"), family)
        || mac.length != 16) {
      throw JetonException.malformed("it describes a different token than the request");
    }
    return RefreshToken.of(tenant, (int) issued.number("kid"), family, generation, secret, mac);
  }
}

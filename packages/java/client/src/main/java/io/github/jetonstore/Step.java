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
 * One operation of a {@link Transaction}. Steps take what the methods of the same names take, and
 * answer the same.
 *
 * @param <T> what it answers if it takes effect
 */
public final class Step<T> {
  private static final String UNREADABLE =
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

  /** What is sent, and what a response that is no refusal means. */
  record Plan<T>(JsonObject request, Function<JsonObject, T> value) {}

  /** Creates a family, as {@link Tokens#issue(NewFamily)}. */
  public static Step<IssuedToken<RefreshToken>> issue(NewFamily family) {
    return new Step<>(
        "TokenService/CreateFamily",
        scope -> {
          byte[] secret = RandomBytes.draw(RefreshToken.SECRET_BYTES);
          JsonObject request = family.identified().put("secretDigest", Hashes.firstHalf(secret));
          Function<JsonObject, RefreshToken> first =
              issued -> nativeToken(scope.tenant(), request.bytes("familyId"), 0, secret, issued);
          return creation(scope, request, first);
        });
  }

  /** The same with a first token that your server has generated. */
  public static Step<IssuedToken<OpaqueToken>> issue(NewFamily family, OpaqueToken first) {
    JsonObject request =
        family.identified().put("secretDigest", first.digest()).put("opaque", true);
    return new Step<>(
        "TokenService/CreateFamily", scope -> creation(scope, request.copy(), issued -> first));
  }

  /**
   * Exchanges a token, as {@link Tokens#refresh(Token, RefreshContext)}. At most once for a family.
   */
  public static Step<Rotation<RefreshToken>> refresh(RefreshToken token, RefreshContext context) {
    return new Step<>(
        "TokenService/Rotate",
        scope -> {
          byte[] secret = RandomBytes.draw(RefreshToken.SECRET_BYTES);
          if (context.adopts) {
            scope.throwIfStrict("adopt", new IllegalArgumentException("adopt needs opaque tokens"));
          }
          String tenant = scope.tenant();
          String client = context.json().text("client");
          Seal seal =
              Seal.ofNative(tenant, token.family(), token.generation(), client, token.secret());
          BiFunction<byte[], JsonObject, RefreshToken> next =
              (opened, issued) ->
                  nativeToken(tenant, token.family(), token.generation() + 1, opened, issued);
          return rotation(context.json().copy(), token, seal, secret, next);
        });
  }

  /** Exchanges a token for one that your server has generated. At most once for a family. */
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
              (opened, issued) -> OpaqueToken.of(new String(opened, StandardCharsets.UTF_8));
          return rotation(request, token, seal, Hashes.utf8(successor.expose()), next);
        });
  }

  /** Confirms that the client has received a token, as {@link Tokens#touch}. */
  public static Step<Done> touch(Token token) {
    JsonObject request = new JsonObject().put("token", token.presented());
    return simple("TokenService/Touch", request, response -> Done.DONE);
  }

  /** Changes a family, as {@link Families#update}. */
  public static Step<Long> updateFamily(FamilyChange change) {
    return simple("TokenService/UpdateFamily", change.json(), json -> json.number("version"));
  }

  /** Revokes a family, as {@link Families#revoke}. */
  public static Step<RevocationResult> revokeFamily(String familyId, String reason) {
    JsonObject request = new JsonObject().putHex("familyId", familyId).put("reason", reason);
    return simple("RevocationService/RevokeFamily", request, RevocationResult::of);
  }

  /** Creates or replaces a record, as {@link Records#put}. */
  public static Step<Long> putRecord(NewRecord record) {
    return simple("RecordService/PutRecord", record.json().copy(), json -> json.number("version"));
  }

  /** Changes a record, as {@link Records#update}. */
  public static Step<Long> updateRecord(RecordChange change) {
    return simple("RecordService/UpdateRecord", change.json(), json -> json.number("version"));
  }

  /** Deletes a record, as {@link Records#delete}. */
  public static Step<Boolean> deleteRecord(RecordKey key) {
    return simple("RecordService/DeleteRecord", key.json("key"), json -> json.flag("existed"));
  }

  /** Deletes a record as it was read, as {@link Records#delete(StoredRecord)}. */
  public static Step<Boolean> deleteRecord(StoredRecord read) {
    JsonObject request =
        read.key()
            .json("key")
            .put("version", read.version())
            .put("createdPosition", read.createdPosition());
    return simple("RecordService/DeleteRecord", request, json -> json.flag("existed"));
  }

  /**
   * Deletes all records with an index key, as {@link Records#deleteAll}. It must stand before steps
   * that put a record with this index key.
   */
  public static Step<Done> deleteRecords(RecordKey indexKey) {
    return simple("RecordService/DeleteRecords", indexKey.json("indexKey"), json -> Done.DONE);
  }

  /**
   * Consumes a record, as {@link Records#consume}. To create a family from a code, use {@link
   * NewFamily#code} instead, which links the two.
   */
  public static Step<ConsumedRecord> consume(Consumption consumption) {
    JsonObject request = new JsonObject().put("record", consumption.json().copy());
    return simple(
        "RecordService/Consume", request, json -> ConsumedRecord.of(outcome(json, "first")));
  }

  /** Checks that a proof is presented for the first time, as {@link Records#seenOnce}. */
  public static Step<Done> seenOnce(RecordKey id, String issuer, Instant expiresAt) {
    JsonObject request = id.json("key").put("issuer", issuer).put("expiresAtUnixMs", expiresAt);
    return simple("RecordService/SeenOnce", request, json -> Done.DONE);
  }

  /**
   * Checks that a proof with a time of issue is presented for the first time. All nodes must run
   * release 0.4.0 or later.
   */
  public static Step<Done> seenOnce(
      RecordKey id, String issuer, Instant expiresAt, Instant issuedAt) {
    JsonObject request = id.json("key").put("issuer", issuer).put("expiresAtUnixMs", expiresAt);
    request.put("issuedAtUnixMs", issuedAt);
    return simple("RecordService/SeenOnce", request, json -> Done.DONE);
  }

  /** Starts a session, as {@link Sessions#create}. */
  public static Step<SessionEnds> createSession(NewSession session) {
    return simple("SessionService/CreateSession", session.json(), SessionEnds::of);
  }

  /** Renews or changes a session, as {@link Sessions#touch(SessionChange)}. */
  public static Step<Long> touchSession(SessionChange change) {
    return simple(
        "SessionService/TouchSession",
        change.json(),
        json -> outcome(json, "touched").number("version"));
  }

  /** Ends a session, as {@link Sessions#end}. */
  public static Step<SessionEnd> endSession(String session, String reason) {
    JsonObject request = new JsonObject().put("session", session).put("reason", reason);
    return simple(
        "SessionService/EndSession", request, json -> SessionEnd.of(outcome(json, "ended")));
  }

  /** Generates and seals what it needs. A repetition under the same id must be the same request. */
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

  /** Its member in a transaction. */
  String name() {
    String name = method.substring(method.indexOf('/') + 1);
    return Character.toLowerCase(name.charAt(0)) + name.substring(1);
  }

  /** A response as an answer. */
  static <T> Answer<T> answer(JsonObject response, Function<JsonObject, T> value) {
    JsonObject place = response.has("read") ? response.object("read") : response;
    long position = place.number("position");
    if (response.has("refusal")) {
      Refusal refusal = RefusalReader.read(response.object("refusal"));
      return new Answer.Refused<>(refusal, position);
    }
    if (position == 0) {
      throw JetonException.malformed("it has neither a position nor a refusal");
    }
    return new Answer.Accepted<>(value.apply(response), position);
  }

  /** The member that a response must have, unless it is a refusal. */
  static JsonObject outcome(JsonObject response, String name) {
    return having(response, name).object(name);
  }

  /** Returns a response if it has one of these members. */
  static JsonObject having(JsonObject response, String... names) {
    if (Arrays.stream(names).noneMatch(response::has)) {
      throw JetonException.malformed("it lacks the member " + String.join(" or ", names));
    }
    return response;
  }

  private static <T> Step<T> simple(
      String method, JsonObject request, Function<JsonObject, T> value) {
    return new Step<>(method, scope -> new Plan<>(request.copy(), value));
  }

  private static <T> Plan<IssuedToken<T>> creation(
      Scope scope, JsonObject request, Function<JsonObject, T> first) {
    if (request.has("session") && request.text("session").isEmpty()) {
      String problem = "session is empty: leave it out if the family shall outlast all sessions";
      scope.throwIfStrict("session", new IllegalArgumentException(problem));
    }
    return new Plan<>(request, response -> issued(response, "created", first));
  }

  /** {@code next} makes a token from a successor's secret, and from what the cluster has issued. */
  private static <T> Plan<Rotation<T>> rotation(
      JsonObject request,
      Token token,
      Seal seal,
      byte[] secret,
      BiFunction<byte[], JsonObject, T> next) {
    byte[] sealed = seal.seal(secret, RandomBytes::draw);
    JsonObject successor =
        new JsonObject().put("secretDigest", Hashes.firstHalf(secret)).put("seal", sealed);
    request.put("token", token.presented()).put("successor", successor);
    return new Plan<>(request, response -> rotated(request, response, seal, secret, next));
  }

  private static <T> Rotation<T> rotated(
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
          issued(response, adopted ? "adopted" : "rotated", issued -> next.apply(secret, issued)));
    }
    JsonObject replay = response.object("replayed").put("position", response.number("position"));
    byte[] opened =
        seal.open(replay.bytes("seal")).orElseThrow(() -> JetonException.unreadable(UNREADABLE));
    // What an earlier attempt of this very call did is its own rotation.
    return new Rotation.Next<>(
        Arrays.equals(opened, secret) ? Rotation.How.ROTATED : Rotation.How.REPLAYED,
        issued(replay, "token", issued -> next.apply(opened, issued)));
  }

  private static <T> IssuedToken<T> issued(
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
      throw JetonException.malformed("it has another token than the one that was asked for");
    }
    return RefreshToken.of(tenant, (int) issued.number("kid"), family, generation, secret, mac);
  }
}

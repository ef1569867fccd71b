package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.stream.Stream;

/** Reads, changes and revokes families of refresh tokens. */
public final class Families {
  private final Scope scope;

  Families(Scope scope) {
    this.scope = scope;
  }

  /** A family by its id, also after its end: see {@link Family#ended}. */
  public Answer<Family> get(String familyId) {
    return get(new JsonObject().putHex("familyId", familyId));
  }

  /** The family of any of its tokens, the newest or an old one. */
  public Answer<Family> get(Token token) {
    return get(new JsonObject().put("token", token.presented()));
  }

  private Answer<Family> get(JsonObject request) {
    return scope.read(
        "TokenService/GetFamily", request, json -> Family.of(Step.outcome(json, "family")));
  }

  /**
   * All families that match, in the order of their creation.
   *
   * @throws RefusedException if the tenant doesn't exist
   */
  public Stream<Family> list(FamilyFilter filter) {
    return Page.all(next -> page(filter, next));
  }

  /** One page of {@link #list}. {@code next}: from the page before, empty for the first one. */
  public Answer<Page<Family>> page(FamilyFilter filter, String next) {
    JsonObject request = new JsonObject().put("filter", filter.json()).put("pageToken", next);
    return scope.read("TokenService/ListFamilies", request, Page.of("families", Family::of));
  }

  /** How many families match: exact up to 10,000, beyond that a minimum. */
  public Answer<Long> count(FamilyFilter filter) {
    JsonObject request = new JsonObject().put("filter", filter.json());
    return scope.read(
        "TokenService/CountFamilies",
        request,
        json -> Step.outcome(json, "count").number("families"));
  }

  /** Changes a family. Returns its new version. */
  public Answer<Long> update(FamilyChange change) {
    return scope.perform(Step.updateFamily(change));
  }

  /** Revokes a family. Later refusals contain the reason. */
  public Answer<RevocationResult> revoke(String familyId, String reason) {
    return scope.perform(Step.revokeFamily(familyId, reason));
  }

  /** The same without a reason. */
  public Answer<RevocationResult> revoke(String familyId) {
    return revoke(familyId, "");
  }
}

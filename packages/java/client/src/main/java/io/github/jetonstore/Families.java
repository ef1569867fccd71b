package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.stream.Stream;

/** Reads, changes and revokes families of refresh tokens. */
public final class Families {
  private final Scope scope;

  Families(Scope scope) {
    this.scope = scope;
  }

  /**
   * Reads a family by its id, even if it has {@linkplain Family#ended ended}.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @return the family, or a refusal with {@code NOT_FOUND}. {@link Answer} lists the codes common
   *     to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Family> get(String familyId) {
    return get(new JsonObject().putHex("familyId", familyId));
  }

  /**
   * Reads the family of a token, even if the token is spent.
   *
   * @param token the refresh token that the client presented
   * @return the family, or a refusal with {@code NOT_FOUND}. {@link Answer} lists the codes common
   *     to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Family> get(Token token) {
    return get(new JsonObject().put("token", token.toWireFormat()));
  }

  private Answer<Family> get(JsonObject request) {
    return scope.read(
        "TokenService/GetFamily", request, json -> Family.of(Step.outcome(json, "family")));
  }

  /**
   * {@return all matching families, in order of creation}
   *
   * @param filter the criteria to match
   * @throws RefusedException with {@code TENANT_UNKNOWN} if the tenant doesn't exist
   * @throws JetonException if the request fails or times out
   */
  public Stream<Family> list(FamilyFilter filter) {
    return Page.all(next -> page(filter, next));
  }

  /**
   * Fetches one page of matching families.
   *
   * @param filter the criteria to match
   * @param next the previous page's {@link Page#next}, or empty for the first page
   * @return the page, or a refusal with {@code TENANT_UNKNOWN}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Page<Family>> page(FamilyFilter filter, String next) {
    JsonObject request = new JsonObject().put("filter", filter.json()).put("pageToken", next);
    return scope.read("TokenService/ListFamilies", request, Page.of("families", Family::of));
  }

  /**
   * Counts the matching families. The count is exact up to 10,000, and a lower bound beyond.
   *
   * @param filter the criteria to match
   * @return the count, or a refusal with {@code TENANT_UNKNOWN}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Long> count(FamilyFilter filter) {
    JsonObject request = new JsonObject().put("filter", filter.json());
    return scope.read(
        "TokenService/CountFamilies",
        request,
        json -> Step.outcome(json, "count").number("families"));
  }

  /**
   * Updates a family.
   *
   * @param change the update to apply
   * @return the new version, or a refusal with {@code NOT_FOUND}, {@code REVOKED} (also during a
   *     suspension), {@code EXPIRED} or {@code VERSION_MISMATCH}. {@link Answer} lists the codes
   *     common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Long> update(FamilyChange change) {
    return scope.perform(Step.updateFamily(change));
  }

  /**
   * Revokes a family and all its tokens.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @param reason your explanation, which the cluster returns when it later refuses an affected
   *     token or session. May be empty
   * @return the result of the revocation, or a refusal with {@code TENANT_UNKNOWN}, {@code
   *     NAME_REUSED} or {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<RevocationResult> revoke(String familyId, String reason) {
    return scope.perform(Step.revokeFamily(familyId, reason));
  }

  /**
   * Revokes a family and all its tokens, without recording a reason.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @return the result of the revocation, or a refusal with {@code TENANT_UNKNOWN}, {@code
   *     NAME_REUSED} or {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<RevocationResult> revoke(String familyId) {
    return revoke(familyId, "");
  }
}

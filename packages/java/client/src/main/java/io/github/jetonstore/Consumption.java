package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** A request to consume a record, such as an authorization code. */
public final class Consumption extends Request<Consumption> {

  /**
   * Creates a request to consume the record with the given key.
   *
   * @param key the record's kind and key
   */
  public Consumption(RecordKey key) {
    json().putAll(key.json("key"));
  }

  /**
   * Presents the value for one of the record's preconditions. The cluster receives only its digest.
   *
   * @param name the precondition's name
   * @param value a value that can't be guessed
   * @return this object, for chaining
   */
  public Consumption precondition(String name, String value) {
    return precondition(name, Digest.of(value));
  }

  /**
   * Presents the digest of a guessable value for one of the record's preconditions.
   *
   * @param name the precondition's name
   * @param value the result of {@link Pepper#digest}
   * @return this object, for chaining
   */
  public Consumption precondition(String name, Digest value) {
    return withItem(
        "preconditions", new JsonObject().put("name", name).put("digest", value.expose()));
  }

  /**
   * Identifies who presents the record's key. Some record kinds limit the failed lookups of each
   * requester, to prevent guessing.
   *
   * @param guesser the digest of the requester's session or IP address
   * @return this object, for chaining
   */
  public Consumption guesser(Digest guesser) {
    return with("guesser", guesser.expose());
  }

  /**
   * Treats a second attempt to consume the record as theft. If the record was already consumed, the
   * cluster revokes everything that was created from it, such as the family of an authorization
   * code.
   *
   * @return this object, for chaining
   */
  public Consumption revokeOnReplay() {
    return with("revokeOnReplay", true);
  }

  /**
   * Keeps the value readable after consumption. By default, the value is erased.
   *
   * @return this object, for chaining
   */
  public Consumption keepValue() {
    return with("keepValue", true);
  }
}

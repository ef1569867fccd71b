package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** A record to consume, such as a code, and what the caller presents for it. */
public final class Consumption extends Request<Consumption> {

  /** The record. */
  public Consumption(RecordKey key) {
    json().putAll(key.json("key"));
  }

  /** One of the record's preconditions. The cluster receives only the value's digest. */
  public Consumption precondition(String name, String value) {
    return precondition(name, Digest.of(value));
  }

  /** The same with the digest of a value that could be guessed. */
  public Consumption precondition(String name, Digest value) {
    return withItem(
        "preconditions", new JsonObject().put("name", name).put("digest", value.expose()));
  }

  /** Who asks, for kinds that count misses: a session or an address. */
  public Consumption guesser(Digest guesser) {
    return with("guesser", guesser.expose());
  }

  /** If the record was consumed before, this revokes what was made from it. */
  public Consumption revokeOnReplay() {
    return with("revokeOnReplay", true);
  }

  /** Later reads still return the value. By default it is erased. */
  public Consumption keepValue() {
    return with("keepValue", true);
  }
}

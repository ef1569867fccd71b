package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/**
 * The location of an access token's entry in a status list.
 *
 * @param uri the {@code uri} claim
 * @param index the {@code idx} claim
 */
public record StatusPlace(String uri, long index) {
  static StatusPlace of(JsonObject response) {
    JsonObject place = Step.outcome(response, "place");
    return new StatusPlace(place.text("uri"), place.number("idx"));
  }
}

package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** An access token's place in a status list: its claims {@code uri} and {@code idx}. */
public record StatusPlace(String uri, long index) {
  static StatusPlace of(JsonObject response) {
    JsonObject place = Step.outcome(response, "place");
    return new StatusPlace(place.text("uri"), place.number("idx"));
  }
}

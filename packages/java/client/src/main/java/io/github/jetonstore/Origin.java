package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/**
 * Where a request came from.
 *
 * @param ip the client's address, at most 64 bytes, or empty if it is unknown
 * @param device your id of the client's device, or empty if it is unknown
 */
public record Origin(String ip, String device) {
  JsonObject json() {
    return new JsonObject().put("ip", ip).put("device", device);
  }
}

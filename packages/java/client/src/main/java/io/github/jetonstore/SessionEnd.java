package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.List;

/**
 * The result of ending a session.
 *
 * @param result whether this call ended the session
 * @param clients up to 128 clients to notify (OpenID Connect Back-Channel Logout)
 * @param next the page token for {@link Sessions#clients(String, String)}, or empty if there are no
 *     more clients
 */
public record SessionEnd(RevocationResult result, List<String> clients, String next) {
  static SessionEnd of(JsonObject json) {
    return new SessionEnd(
        RevocationResult.of(json), json.texts("clients"), json.text("nextPageToken"));
  }
}

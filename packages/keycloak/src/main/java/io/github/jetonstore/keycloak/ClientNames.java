package io.github.jetonstore.keycloak;

import java.nio.charset.StandardCharsets;
import org.keycloak.models.ClientModel;
import org.keycloak.models.RealmModel;

/** Maps Keycloak's OAuth clients to their names in Jeton. */
final class ClientNames {
  private static final int BYTES_MAX = 256;

  private ClientNames() {}

  /** Returns the client's name, or its internal id if Jeton doesn't allow that name. */
  static String of(ClientModel client) {
    String name = client.getClientId();
    boolean isAllowed =
        name.getBytes(StandardCharsets.UTF_8).length <= BYTES_MAX
            && name.matches("[^\\p{Cc}\\p{Cs}]+");
    return isAllowed ? name : client.getId();
  }

  /** Returns the client that has the given name in Jeton, or null. */
  static ClientModel find(RealmModel realm, String name) {
    ClientModel client = realm.getClientByClientId(name);
    return client == null ? realm.getClientById(name) : client;
  }
}

package io.github.jetonstore.keycloak;

import java.nio.charset.StandardCharsets;
import org.keycloak.models.ClientModel;
import org.keycloak.models.RealmModel;

/** What Jeton calls Keycloak's OAuth clients. */
final class ClientNames {
  private static final int BYTES_MAX = 256;

  private ClientNames() {}

  /** The client's name, or its internal id if Jeton doesn't allow that name. */
  static String of(ClientModel client) {
    String name = client.getClientId();
    boolean isAllowed =
        name.getBytes(StandardCharsets.UTF_8).length <= BYTES_MAX
            && name.matches("[^\\p{Cc}\\p{Cs}]+");
    return isAllowed ? name : client.getId();
  }

  /** The client with such a name, or null. */
  static ClientModel find(RealmModel realm, String name) {
    ClientModel client = realm.getClientByClientId(name);
    return client == null ? realm.getClientById(name) : client;
  }
}

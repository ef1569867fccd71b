package io.github.jetonstore.keycloak;

import java.util.List;
import java.util.Optional;
import java.util.function.BiFunction;
import java.util.function.Function;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.KeycloakModelUtils;

/** Runs background jobs, each in its own Keycloak transaction. */
final class Jobs {
  private Jobs() {}

  static <T> T run(KeycloakSessionFactory keycloak, Function<KeycloakSession, T> job) {
    return KeycloakModelUtils.runJobInTransactionWithResult(keycloak, job::apply);
  }

  /** Returns the ids of all realms. */
  static List<String> realms(KeycloakSessionFactory keycloak) {
    return run(keycloak, job -> job.realms().getRealmsStream().map(RealmModel::getId).toList());
  }

  /** Runs a job in a realm. Returns empty if the realm was removed or the job returned null. */
  static <T> Optional<T> inRealm(
      KeycloakSessionFactory keycloak, String id, BiFunction<KeycloakSession, RealmModel, T> job) {
    return run(
        keycloak,
        session -> {
          RealmModel realm = session.realms().getRealm(id);
          session.getContext().setRealm(realm);
          return Optional.ofNullable(realm).map(existing -> job.apply(session, existing));
        });
  }
}

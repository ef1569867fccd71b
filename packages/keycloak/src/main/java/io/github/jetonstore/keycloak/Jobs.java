package io.github.jetonstore.keycloak;

import java.util.List;
import java.util.Optional;
import java.util.function.BiFunction;
import java.util.function.Function;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.KeycloakModelUtils;

/** Work outside of requests. Each job is a transaction of its own. */
final class Jobs {
  private Jobs() {}

  static <T> T run(KeycloakSessionFactory keycloak, Function<KeycloakSession, T> job) {
    return KeycloakModelUtils.runJobInTransactionWithResult(keycloak, job::apply);
  }

  /** The ids of all realms. */
  static List<String> realms(KeycloakSessionFactory keycloak) {
    return run(keycloak, job -> job.realms().getRealmsStream().map(RealmModel::getId).toList());
  }

  /** Empty: the realm is gone, or the job has returned null. */
  static <T> Optional<T> inRealm(
      KeycloakSessionFactory keycloak, String id, BiFunction<KeycloakSession, RealmModel, T> job) {
    return run(
        keycloak,
        session -> {
          RealmModel realm = session.realms().getRealm(id);
          session.getContext().setRealm(realm);
          return Optional.ofNullable(realm).map(it -> job.apply(session, it));
        });
  }
}

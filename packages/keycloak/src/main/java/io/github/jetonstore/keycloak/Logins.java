package io.github.jetonstore.keycloak;

import io.github.jetonstore.RevokeWhere;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.keycloak.common.util.Base64Url;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;

/** Finds, creates and ends the stored logins of one request. Each is verified once. */
final class Logins {
  static final Kind<UserSessionData> ONLINE = new Kind<>("keycloak:session", UserSessionData.class);
  static final Kind<UserSessionData> OFFLINE =
      new Kind<>("keycloak:offline", UserSessionData.class);

  private final KeycloakSession session;
  private final JetonStore store;
  private final Migration migration = JetonStoreFactory.running().migration();
  private final Map<Document<UserSessionData>, Login> verified = new HashMap<>();

  Logins(KeycloakSession session) {
    this.session = session;
    this.store = JetonProviderFactory.store(session);
  }

  static Kind<UserSessionData> kind(boolean offline) {
    return offline ? OFFLINE : ONLINE;
  }

  /** An active login, or null. */
  Login find(RealmModel realm, String id, boolean offline) {
    return active(realm, document(realm, id, offline));
  }

  private Document<UserSessionData> document(RealmModel realm, String id, boolean offline) {
    // A sweep may move the login between our look at the cluster and that at the database.
    boolean mayMove = migration.isPending();
    Document<UserSessionData> document = store.find(kind(offline), realm, id);
    if (document == null
        && (migration.move(session, it -> Stream.ofNullable(it.loadUserSession(realm, id, offline)))
            || mayMove)) {
      return store.find(kind(offline), realm, id);
    }
    return document;
  }

  /** The active logins with an index key of one user. */
  Stream<Login> findAll(RealmModel realm, String index, boolean offline) {
    return store.findAll(kind(offline), realm, index).stream()
        .map(document -> active(realm, document))
        .filter(Objects::nonNull)
        .toList()
        .stream();
  }

  private Login active(RealmModel realm, Document<UserSessionData> document) {
    if (document == null || verified.containsKey(document)) {
      return verified.get(document);
    }
    Login login = new Login(store, realm, document);
    if (!login.verify()) {
      boolean isTimedOut = document.last().end(realm) <= Entity.now();
      login
          .mirrors()
          .explainEnd(isTimedOut ? "timed out" : LoginMirrors.REVOKED, isLast(realm, document));
      return null;
    }
    verified.put(document, login);
    return login;
  }

  /** An online and an offline session share their sid, whose end would end the tokens of both. */
  private boolean isLast(RealmModel realm, Document<UserSessionData> document) {
    UserSessionData data = document.last();
    if (document.origin() == 0) {
      return false;
    }
    Document<UserSessionData> twin = document(realm, data.id, !data.offline);
    return twin == null || twin.value().isDeserted();
  }

  /** The active ones among logins from a listing. They can't be changed. */
  Stream<Login> readOnly(RealmModel realm, Stream<Document<UserSessionData>> documents) {
    return documents.mapMulti(
        (document, active) -> {
          Login login = new Login(store, realm, document);
          if (login.verify()) {
            document.freeze();
            active.accept(login);
          }
        });
  }

  Login create(RealmModel realm, UserSessionData data) {
    data.origin = store.origin();
    Document<UserSessionData> document = store.place(kind(data.offline), realm, data.id);
    return verified.computeIfAbsent(document.create(data), it -> new Login(store, realm, it));
  }

  /**
   * Keycloak names a login after its browser's cookie, which may outlast an earlier login. An ended
   * sid must stay ended, so all tabs of that browser derive the same new one.
   */
  String freeSid(RealmModel realm, String wanted) {
    String id = wanted;
    while (SealedRecords.found(store.following().sessions().get(id)).isPresent()
        && find(realm, id, false) == null) {
      id = Base64Url.encode(store.records().key(ONLINE.name(), "after:" + id).digest().expose());
    }
    return id;
  }

  void remove(RealmModel realm, String id, boolean offline) {
    Login login = find(realm, id, offline);
    if (login != null) {
      boolean isLast = isLast(realm, login.document());
      String reason = isLast || offline ? "logout" : "only its offline session continues";
      login.mirrors().explainEnd(reason, isLast);
      login.document().remove();
    }
  }

  /** Removes the logins with an index key at once, and revokes their mirrors. */
  void removeAll(String index, RevokeWhere mirrors, String reason) {
    store.removeAll(ONLINE, index);
    store.removeAll(OFFLINE, index);
    revoke(mirrors, reason);
  }

  void revoke(RevokeWhere mirrors, String reason) {
    mirrors.reason(LoginMirrors.BY_KEYCLOAK + reason);
    store.removeAtCommit(tenant -> tenant.revocations().revoke(mirrors));
  }
}

package io.github.jetonstore.keycloak;

import io.github.jetonstore.RevokeWhere;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.keycloak.common.util.Base64Url;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;

/**
 * Finds, creates and ends stored logins for one request. An active login is checked for expiry and
 * revocation only the first time that the request reads it.
 */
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

  /** Returns an active login, or null. */
  Login find(RealmModel realm, String id, boolean offline) {
    return loginIfActive(realm, document(realm, id, offline));
  }

  private Document<UserSessionData> document(RealmModel realm, String id, boolean offline) {
    // The background migration may move the login after the read of the cluster, but before the
    // read of the database. Both reads then miss it, so the cluster must be read again.
    boolean mayMove = migration.isPending();
    Document<UserSessionData> document = store.find(kind(offline), realm, id);
    if (document == null
        && (migration.move(
                session,
                database -> Stream.ofNullable(database.loadUserSession(realm, id, offline)))
            || mayMove)) {
      return store.find(kind(offline), realm, id);
    }
    return document;
  }

  /**
   * Returns the active logins with the index key {@code index}. All are loaded at once, so the key
   * should select the logins of only one user.
   */
  Stream<Login> findAll(RealmModel realm, String index, boolean offline) {
    return store.findAll(kind(offline), realm, index).stream()
        .map(document -> loginIfActive(realm, document))
        .filter(Objects::nonNull)
        .toList()
        .stream();
  }

  private Login loginIfActive(RealmModel realm, Document<UserSessionData> document) {
    if (document == null || verified.containsKey(document)) {
      return verified.get(document);
    }
    Login login = new Login(store, realm, document);
    if (!login.verify()) {
      boolean isTimedOut = document.lastValue().isTimedOut(realm);
      login
          .mirrors()
          .setEndReason(
              isTimedOut ? "timed out" : LoginMirrors.REVOKED, isLastLoginWithSid(realm, document));
      return null;
    }
    verified.put(document, login);
    return login;
  }

  /**
   * Returns whether no other login uses this sid. An online and an offline session share a sid, and
   * ending it revokes the tokens of both.
   */
  private boolean isLastLoginWithSid(RealmModel realm, Document<UserSessionData> document) {
    UserSessionData data = document.lastValue();
    if (document.origin() == 0) {
      return false;
    }
    Document<UserSessionData> counterpart = document(realm, data.id, !data.offline);
    return counterpart == null || counterpart.value().isEmptyOfflineSession();
  }

  /** Returns the active logins among {@code documents}. The returned logins can't be changed. */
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
    // The user may have entered her password in an earlier request, before a consent page. The
    // cluster needs that position to refuse the login if its address was revoked meanwhile.
    if (session.getContext().getAuthenticationSession() instanceof AuthenticationTab tab
        && tab.originOf(data.user) > 0) {
      data.origin = Math.min(data.origin, tab.originOf(data.user));
    }
    Document<UserSessionData> document = store.documentFor(kind(data.offline), realm, data.id);
    return verified.computeIfAbsent(
        document.create(data), created -> new Login(store, realm, created));
  }

  /**
   * Returns the requested sid, or a replacement if that sid belongs to an ended login. Keycloak
   * takes the sid from a browser cookie, which can outlast a login. The replacement is a hash of
   * the old sid, so that all tabs of the browser get the same new sid.
   */
  String availableSid(RealmModel realm, String requestedSid) {
    String id = requestedSid;
    while (SealedRecords.valueIfFound(store.monotonicReader().sessions().get(id)).isPresent()
        && find(realm, id, false) == null) {
      id = Base64Url.encode(store.records().key(ONLINE.name(), "after:" + id).digest().expose());
    }
    return id;
  }

  void remove(RealmModel realm, String id, boolean offline) {
    Login login = find(realm, id, offline);
    if (login != null) {
      boolean isLastLoginWithSid = isLastLoginWithSid(realm, login.document());
      boolean isLogout =
          isLastLoginWithSid || offline || login.document().lastValue().isLoggedOut();
      String reason = isLogout ? "logout" : "only its offline session continues";
      login.mirrors().setEndReason(reason, isLastLoginWithSid);
      login.document().remove();
      if (!offline && !isLastLoginWithSid) {
        endLoginsInProgress(realm, login.document().lastValue());
      }
    }
  }

  /**
   * Ends the logins in progress of a browser that was logged out, such as one on the consent page.
   * They normally end with the sid, but an offline session keeps the sid active.
   */
  private void endLoginsInProgress(RealmModel realm, UserSessionData login) {
    // Keycloak also removes an online session without a logout, when it becomes an offline session.
    if (login.isLoggedOut()
        && session.authenticationSessions().getRootAuthenticationSession(realm, login.id)
            instanceof RootAuthenticationSession browser) {
      browser.removeLoginsOf(login.user);
    }
  }

  /**
   * Deletes all logins with the index key, and revokes the Jeton sessions and families that match
   * {@code criteria}.
   */
  void removeAll(String index, RevokeWhere criteria, String reason) {
    store.removeAll(ONLINE, index);
    store.removeAll(OFFLINE, index);
    revoke(criteria, reason);
  }

  void revoke(RevokeWhere criteria, String reason) {
    criteria.reason(LoginMirrors.KEYCLOAK_REASON_PREFIX + reason);
    store.removeAtCommit(tenant -> tenant.revocations().revoke(criteria));
  }
}

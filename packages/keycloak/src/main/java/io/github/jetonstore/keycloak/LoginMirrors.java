package io.github.jetonstore.keycloak;

import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.NewFamily;
import io.github.jetonstore.NewSession;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.RefreshContext;
import io.github.jetonstore.SessionChange;
import io.github.jetonstore.Step;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Supplier;
import org.keycloak.common.util.SecretGenerator;
import org.keycloak.models.ClientModel;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserSessionModel.State;

/**
 * Keeps the mirrors of one login in step with its record, in the record's own transaction.
 *
 * <pre>
 * Keycloak                 Jeton
 * user session             session, named like the sid
 *   its client session       family, bound to the session
 * offline session
 *   its client session     family without a session
 * </pre>
 */
final class LoginMirrors implements Document.Companion<UserSessionData> {
  // The attributes of sessions and families.
  static final String REALM = "realm";
  static final String OFFLINE = "offline";
  static final String SID = "sid";

  /** How the reasons of Keycloak's own revocations begin. */
  static final String BY_KEYCLOAK = "Keycloak: ";

  /** The reason for what Keycloak ends only because of a revocation in Jeton. */
  static final String REVOKED = "its session or client was revoked";

  /** Leaves room in a transaction for one more family. Further ones wait for the next write. */
  private static final int STEPS_MAX = 26;

  private static final int IP_BYTES_MAX = 64;

  private final JetonStore store;
  private final RealmModel realm;
  private final Map<String, ClientModel> clients;
  private final Map<String, String> reasons = new HashMap<>();
  private String reason = "logout";
  private boolean endsSid;
  private Step<?> creation;
  private boolean isSidTaken;
  private boolean isSuspended;

  /** {@code clients}: the OAuth clients that the request can see, by Keycloak's ids. */
  LoginMirrors(JetonStore store, RealmModel realm, Map<String, ClientModel> clients) {
    this.store = store;
    this.realm = realm;
    this.clients = clients;
  }

  /** Notes why the login ends, and whether no other login has the same sid. */
  void explainEnd(String reason, boolean endsSid) {
    this.reason = reason;
    this.endsSid = endsSid;
  }

  /** Notes why an OAuth client's part ends. */
  void explainEnd(String client, String reason) {
    reasons.put(client, reason);
  }

  /** Notes that the login's record can be deleted, but not changed. */
  void noteSuspension() {
    isSuspended = true;
  }

  @Override
  public void refused(Step<?> step) {
    isSidTaken |= step == creation;
  }

  @Override
  public List<Step<?>> steps(
      UserSessionData before, UserSessionData after, Supplier<List<Step<?>>> record) {
    if (isSuspended && before != null && after != null) {
      return stepsWhileSuspended(before, after);
    }
    List<Step<?>> steps = new ArrayList<>();
    List<Step<?>> later = new ArrayList<>();
    if (after != null) {
      boolean isNew = !after.offline && keepSession(before, after, steps, later);
      for (ClientModel client : clients.values()) {
        if (after.clients.containsKey(client.getId())) {
          keepFamily(after, client, isNew, later);
        }
      }
    }
    // The record comes before all that depends on its version, so a conflict shows as one.
    steps.addAll(record.get());
    steps.addAll(later);
    if (before != null) {
      endUnused(before, after, steps);
    }
    return steps;
  }

  /**
   * Stores only what has ended. A revoked family ends its OAuth client's part at the next read. If
   * only the record could show the end, the whole login ends.
   */
  private List<Step<?>> stepsWhileSuspended(UserSessionData before, UserSessionData after) {
    boolean lacksFamily =
        before.clients.entrySet().stream()
            .anyMatch(
                part ->
                    part.getValue().mirror == null && !after.clients.containsKey(part.getKey()));
    List<Step<?>> steps = new ArrayList<>();
    if (lacksFamily || after.state == State.LOGGING_OUT || after.state == State.LOGGED_OUT) {
      String kind = Logins.kind(before.offline).name();
      steps.add(Step.deleteRecord(store.records().key(kind, before.id)));
      endUnused(before, null, steps);
    } else {
      endUnused(before, after, steps);
    }
    return steps;
  }

  /** Returns whether it creates a session. */
  private boolean keepSession(
      UserSessionData before, UserSessionData login, List<Step<?>> first, List<Step<?>> later) {
    Timeouts timeouts = Timeouts.of(login, realm);
    if (login.mirror != null && !login.mirror.isTooShort(timeouts)) {
      if (login.mirror.needsRenewal(timeouts)) {
        login.mirror.renewedAt = Entity.now();
        later.add(Step.touchSession(new SessionChange(login.mirror.id)));
      }
      return false;
    }
    if (login.mirror != null) {
      // An earlier revocation may have spared only the old name. The login was verified since.
      login.clients.values().forEach(part -> part.origin = part.origin(login));
      login.origin = Math.max(login.origin, store.origin());
    }
    boolean isTaken = isSidTaken || before != null && before.mirror != null;
    login.mirror = Mirror.of(isTaken ? login.id + "~" + randomHex(4) : login.id, timeouts);
    creation =
        Step.createSession(
            new NewSession(login.mirror.id, login.user)
                .attributes(attributes(login))
                .lifetime(login.mirror.lifetime())
                .idle(login.mirror.idle())
                .authenticatedAt(login.origin));
    first.add(creation);
    return true;
  }

  private void keepFamily(
      UserSessionData login, ClientModel client, boolean isSessionNew, List<Step<?>> steps) {
    UserSessionData.Client part = login.clients.get(client.getId());
    Timeouts timeouts = Timeouts.of(login, realm, client);
    Mirror old = part.mirror;
    boolean fits =
        old != null
            && !isSessionNew
            && !old.isTooShort(timeouts)
            && !old.isTooLong(timeouts)
            && old.client.equals(ClientNames.of(client));
    if (steps.size() > STEPS_MAX) {
      part.mirror = fits ? old : null;
    } else if (!fits) {
      if (old != null) {
        // The cluster refuses this step if the old family was revoked meanwhile.
        steps.add(Step.touch(OpaqueToken.of(old.token)));
      }
      steps.add(createFamily(login, client, timeouts));
    } else if (old.needsRenewal(timeouts)) {
      OpaqueToken next = OpaqueToken.random();
      steps.add(Step.refresh(OpaqueToken.of(old.token), next, new RefreshContext(old.client)));
      old.token = next.expose();
      old.renewedAt = Entity.now();
    }
  }

  private Step<?> createFamily(UserSessionData login, ClientModel client, Timeouts timeouts) {
    UserSessionData.Client part = login.clients.get(client.getId());
    Mirror mirror = part.mirror = Mirror.of(randomHex(16), timeouts);
    part.origin = store.origin();
    OpaqueToken first = OpaqueToken.random();
    mirror.token = first.expose();
    mirror.client = ClientNames.of(client);
    NewFamily family =
        new NewFamily(login.user, mirror.client)
            .id(mirror.id)
            .attributes(attributes(login))
            .ip(address(login))
            .payload(BackchannelLogouts.payload(part))
            .lifetime(mirror.lifetime())
            .idle(mirror.idle())
            .authenticatedAt(part.origin);
    if (!login.offline && (store.origin() == login.origin || mayBind(login, mirror.client))) {
      family.session(login.mirror.id);
    }
    return Step.issue(family, first);
  }

  /**
   * After a revocation of an OAuth client, Jeton binds no family of it to an older session. Single
   * sign-on must still work, and the login's record ends with the session in any case.
   */
  private boolean mayBind(UserSessionData login, String client) {
    AccessClaims claims =
        AccessClaims.of(login.user, client).withSession(login.mirror.id).withPosition(login.origin);
    return store.following().access().check(claims).orElseThrow().isActive();
  }

  private void endUnused(UserSessionData before, UserSessionData after, List<Step<?>> steps) {
    if (after == null && endsSid) {
      steps.add(Step.endSession(before.id, BY_KEYCLOAK + reason));
    }
    if (after == null && before.mirror != null && !before.mirror.id.equals(before.id)) {
      steps.add(Step.endSession(before.mirror.id, BY_KEYCLOAK + reason));
    }
    before.clients.forEach(
        (client, was) -> {
          UserSessionData.Client part = after == null ? null : after.clients.get(client);
          Mirror kept = part == null ? null : part.mirror;
          if (was.mirror != null && (kept == null || !kept.id.equals(was.mirror.id))) {
            String why =
                reasons.getOrDefault(client, part == null ? reason : "a new family continues it");
            steps.add(Step.revokeFamily(was.mirror.id, BY_KEYCLOAK + why));
          }
        });
  }

  private static Map<String, String> attributes(UserSessionData login) {
    return Map.of(
        REALM, login.realm, SID, login.id, OFFLINE, "" + login.offline, "ip", address(login));
  }

  /** Behind a proxy, the address is the text of a header. */
  private static String address(UserSessionData login) {
    String text = Objects.toString(login.ipAddress, "");
    return text.length() <= IP_BYTES_MAX && text.matches("\\p{Graph}*") ? text : "";
  }

  private static String randomHex(int bytes) {
    return HexFormat.of().formatHex(SecretGenerator.getInstance().randomBytes(bytes));
  }
}

package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.Tenant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.keycloak.common.util.Time;
import org.keycloak.models.ClientModel;
import org.keycloak.models.ModelException;
import org.keycloak.models.RealmModel;

/** A user session as one request has it: without the parts that have timed out or were revoked. */
final class Login {
  private static final int CLAIMS_MAX = 256;

  /** A check of claims knows of a family's revocation for 24 hours. This leaves a margin. */
  private static final long REMEMBERED_S = 12 * 60 * 60;

  private final JetonStore store;
  private final RealmModel realm;
  private final Document<UserSessionData> document;
  private final LoginMirrors mirrors;

  /** By Keycloak's ids. Suspended and removed OAuth clients are not among them. */
  private final Map<String, ClientModel> clients = new HashMap<>();

  /** The OAuth clients whose parts are suspended, if the request may find them to end them. */
  private final Map<String, ClientModel> suspendedClients = new HashMap<>();

  Login(JetonStore store, RealmModel realm, Document<UserSessionData> document) {
    this.store = store;
    this.realm = realm;
    this.document = document;
    this.mirrors = new LoginMirrors(store, realm, clients);
    document.accompany(mirrors);
  }

  Document<UserSessionData> document() {
    return document;
  }

  LoginMirrors mirrors() {
    return mirrors;
  }

  /** The origin of what this request adds to it. A login of one request needs none. */
  long requestOrigin() {
    return document.key() == null ? 0 : store.origin();
  }

  /** An OAuth client that takes part in it, or null. */
  ClientModel client(String id) {
    ClientModel client = clients.getOrDefault(id, suspendedClients.get(id));
    return document.last().clients.containsKey(id) ? client : null;
  }

  /** Adds an OAuth client's part. If another request was first, both change the same one. */
  void attach(ClientModel client, UserSessionData.Client part) {
    clients.put(client.getId(), client);
    byte[] copy = Json.write(part);
    document.change(
        data ->
            data.clients.putIfAbsent(
                client.getId(), Json.read(copy, UserSessionData.Client.class)));
  }

  void detach(String client, String reason) {
    mirrors.explainEnd(client, reason);
    document.change(data -> data.detach(client));
  }

  /** Waits until a new part revives no token of an ended one. Call it before tokens are made. */
  void outwaitEndedTokens() {
    long ms =
        Math.min(
            2_000, document.last().endedTokensReturnUntil() * 1_000 - Time.currentTimeMillis());
    try {
      Thread.sleep(Math.max(0, ms));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new ModelException("the server is stopping", e);
    }
  }

  /** Removes what has ended from a login that was read. Returns whether the login can be used. */
  boolean verify() {
    document.removeIf(data -> data.end(realm) <= Entity.now());
    UserSessionData data = document.value();
    if (data == null) {
      return false;
    }
    if (data.origin == 0) {
      long origin = document.origin();
      document.change(it -> it.adopt(origin));
    }
    List<ClientModel> named =
        data.clients.keySet().stream().map(realm::getClientById).filter(Objects::nonNull).toList();
    List<AccessClaims> claims = new ArrayList<>();
    claims.add(AccessClaims.of(data.user, "").withSession(data.id).withPosition(data.origin));
    named.forEach(client -> claims.add(claims(data, client)));
    Iterator<Access> answers = check(store.following(), claims).iterator();
    if (answers.next() instanceof Access.Denied denial) {
      boolean isSuspended = denial.cause() == RevocationCause.SUSPENSION;
      if (!isSuspended || !store.seesSuspended()) {
        document.removeIf(it -> !isSuspended);
        return false;
      }
      mirrors.noteSuspension();
    }
    clients.clear();
    for (ClientModel client : named) {
      // A family also ends when another request replaces it.
      if (removeIfEnded(data, client, answers.next()) && document.reload()) {
        return verify();
      }
    }
    document.removeIf(it -> it.isDeserted() && it.endedTokensReturnUntil() <= Entity.now());
    return document.value() != null;
  }

  private static AccessClaims claims(UserSessionData data, ClientModel client) {
    UserSessionData.Client part = data.clients.get(client.getId());
    return AccessClaims.of(data.user, ClientNames.of(client))
        .withSession(data.id)
        .withFamily(part.mirror == null ? "" : part.mirror.id)
        .withPosition(part.origin(data));
  }

  static List<Access> check(Tenant tenant, List<AccessClaims> claims) {
    List<Access> answers = new ArrayList<>();
    while (answers.size() < claims.size()) {
      Stream<AccessClaims> some = claims.stream().skip(answers.size()).limit(CLAIMS_MAX);
      answers.addAll(tenant.access().check(some.toArray(AccessClaims[]::new)).orElseThrow());
    }
    return answers;
  }

  private boolean removeIfEnded(UserSessionData data, ClientModel client, Access access) {
    if (access instanceof Access.Denied no && no.cause() == RevocationCause.SUSPENSION) {
      if (store.seesSuspended()) {
        suspendedClients.put(client.getId(), client);
      }
      return false;
    }
    String id = client.getId();
    UserSessionData.Client read = data.clients.get(id);
    boolean isTimedOut = Timeouts.of(data, realm, client).end() <= Entity.now();
    if (!isTimedOut && access.isActive() && (read.mirror == null || isActive(read.mirror))) {
      clients.put(id, client);
      if (read.mirror == null) {
        document.force();
      }
      return false;
    }
    mirrors.explainEnd(id, access.isActive() ? "timed out" : LoginMirrors.REVOKED);
    byte[] ended = Json.write(read);
    document.change(
        it -> {
          if (Arrays.equals(Json.write(it.clients.get(id)), ended)) {
            it.detach(id);
          }
        });
    return true;
  }

  private boolean isActive(Mirror family) {
    if (Entity.now() < Math.min(family.end(), family.renewedAt + REMEMBERED_S)) {
      return true;
    }
    return SealedRecords.found(store.following().families().get(family.id))
        .filter(found -> found.ended().isEmpty())
        .isPresent();
  }
}

package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.nimbusds.jose.JOSEObjectType;
import com.nimbusds.jose.JWSAlgorithm;
import com.nimbusds.jose.JWSHeader;
import com.nimbusds.jose.crypto.ECDSASigner;
import com.nimbusds.jose.jwk.Curve;
import com.nimbusds.jose.jwk.ECKey;
import com.nimbusds.jose.jwk.gen.ECKeyGenerator;
import com.nimbusds.jwt.JWTClaimsSet;
import com.nimbusds.jwt.SignedJWT;
import io.github.jetonstore.spring.Login.Response;
import java.util.Date;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import org.springframework.context.ApplicationContext;

/**
 * OAuth scenarios that run once with the starter and once with Spring's own storage. Each response
 * is recorded under a label, so that the two runs can be compared. Labels that are full sentences
 * match rows in the manual's table of differences.
 */
final class Stories {
  private static final String ACCESS = "access_token";
  private static final String REFRESH = "refresh_token";
  private static final String ID = "id_token";

  private final ApplicationContext server;
  private final Transcript log = new Transcript();

  Stories(ApplicationContext server) {
    this.server = server;
  }

  Transcript runQuickScenarios() throws Exception {
    for (String user : List.of("member", "collections")) {
      runLoginToLogout("user " + user, new Login(server, user, "web"));
    }
    log.record(
        "A claim has a class that the mapper can't read.",
        new Login(server, "stranger", "web").tokens());
    spentTokens();
    logouts();
    return log;
  }

  Transcript all() throws Exception {
    runQuickScenarios();
    for (String user : List.of("values", "subscriber")) {
      runLoginToLogout("user " + user, new Login(server, user, "web"));
    }

    for (String client : List.of("web", "keeping", "reference")) {
      runLoginToLogout("client " + client, login(client));
      revocations(client);
    }

    for (String client : List.of("web", "reference")) {
      runLoginToLogout("DPoP of " + client, withProofs(login(client)));
    }
    replayedCode();
    races();
    unknownTokens();
    consent();
    device();
    pushedRequest();
    tokenExchange();
    useTokensAfterExpiry();
    return log;
  }

  private Login login(String client) throws Exception {
    return new Login(server, "alice", client);
  }

  private void runLoginToLogout(String name, Login login) throws Exception {
    Response tokens = log.record(name + ": code", login.tokens());
    tokens = log.record(name + ": refresh", login.refresh(login.refresh(tokens)));
    for (String token : List.of(ACCESS, REFRESH, ID)) {
      log.record(name + ": " + token, login.introspect(tokens, token));
    }
    log.record(name + ": user info", login.userInfo(tokens, ACCESS));
    log.record(name + ": revocation", login.revoke(tokens, ACCESS));
    String logout = login.logOut(tokens);
    assertEquals("302, logged out", logout, "two broken servers would agree, too");
  }

  private void spentTokens() throws Exception {
    Login login = login("web");
    Response first = login.tokens();
    Response second = login.refresh(first);
    Set<String> claims = new TreeSet<>(Transcript.STARTERS_CLAIMS);
    claims.add("client_id");
    claims.retainAll(SignedJWT.parse(first.text(ACCESS)).getJWTClaimsSet().getClaims().keySet());
    log.record(
        "A signed access token is searched for the starter's claims.",
        claims.isEmpty() ? "none" : String.join(", ", claims));
    log.record("spent: within its grace", login.introspect(first, REFRESH));
    log.record(
        "An access token from before a refresh is introspected.", login.introspect(first, ACCESS));
    log.record("A spent refresh token is presented within its grace.", login.refresh(first));
    log.record("spent: successor", login.introspect(second, REFRESH));
    log.record(
        "Another OAuth client revokes a spent refresh token.",
        login("keeping").revoke(first, REFRESH));
    Response third = log.record("spent: next refresh", login.refresh(second));
    login.revoke(first, REFRESH);
    log.record(
        "A client revokes a spent refresh token, and presents the newest.", login.refresh(third));
    log.record("A logout names an ID token from before a refresh.", login.logOut(second));
  }

  private void logouts() throws Exception {
    Login login = login("web");
    Response tokens = login.tokens();
    login.revoke(tokens, REFRESH);
    log.record("The ID token of a revoked login is introspected.", login.introspect(tokens, ID));
    log.record("hint: as an access token", login.userInfo(tokens, ID));
    log.record("hint: of another user", new Login(server, "bob", "web").logOut(tokens));
    log.record("hint: revoked by another client", login("keeping").revoke(tokens, ID));

    for (List<String> order : List.of(List.of(ID, REFRESH), List.of(REFRESH, ID))) {
      Response revoked = login.tokens();
      login.revoke(revoked, order.get(0));
      login.revoke(revoked, order.get(1));
      log.record("hint: after revoking " + order, login.logOut(revoked));
    }

    Login elsewhere = login("web");
    elsewhere.authorize();
    log.record("hint: in another browser", elsewhere.logOut(tokens));
    log.record("hint: of a revoked login", login.logOut(tokens));
    log.record("hint: refresh afterwards", login.refresh(tokens));
  }

  private void revocations(String client) throws Exception {
    Login login = login(client);
    Response bystander = login.tokens();
    Response first = login.tokens();
    Response second = login.refresh(first);
    login.revoke(second, ACCESS);
    log.record(client + ": revoked access token", login.introspect(second, ACCESS));
    Response third = log.record(client + ": refresh after that", login.refresh(second));
    log.record(client + ": revocation", login.revoke(third, REFRESH));
    log.record(client + ": repeated revocation", login.revoke(third, REFRESH));
    log.record(client + ": first access token", login.introspect(first, ACCESS));
    log.record(client + ": last access token", login.introspect(third, ACCESS));
    log.record(client + ": revoked refresh token", login.introspect(third, REFRESH));
    log.record(client + ": revoked login", login.refresh(third));
    log.record(client + ": other login", login.refresh(bystander));
  }

  private void replayedCode() throws Exception {
    Login login = login("web");
    Response code = login.authorize();
    Response tokens = login.exchange(code);
    log.record("replay: code", login.exchange(code));
    log.record("replay: refresh", login.refresh(tokens));
    log.record("replay: access token", login.introspect(tokens, ACCESS));
    log.record("replay: logout", login.logOut(tokens));
  }

  private void races() throws Exception {
    Login login = login("web");
    Response code = login.authorize();
    List<Response> responses =
        ConcurrentClients.all(StoryServer.RACERS, () -> login.exchange(code, "race", "1"));
    long refused =
        responses.stream().filter(response -> response.body().contains("invalid_grant")).count();
    log.record("One code is presented 20 times at once.", refused + " refused");
    Response tokens = login.tokens();
    int active = 0;

    for (Response next :
        ConcurrentClients.all(StoryServer.RACERS, () -> login.refresh(tokens, "race", "1"))) {
      if (login.introspect(next, ACCESS).text("active").equals("true")
          && login.introspect(next, REFRESH).text("active").equals("true")) {
        active++;
      }
    }
    log.record("One refresh token is presented 20 times at once.", active + " with active tokens");
  }

  private void unknownTokens() throws Exception {
    Login login = login("web");
    for (String token : List.of("?", "ü".repeat(40), "z".repeat(6000))) {
      String name = token.length() + " characters: ";
      log.record(name + "introspection", login.call("introspect", "token", token));
      log.record(name + "revocation", login.call("revoke", "token", token));
      log.record(name + "refresh", login.call("token", "grant_type", REFRESH, REFRESH, token));
      log.record(name + "logout", login.open("/connect/logout", "id_token_hint", token));
    }
  }

  private void consent() throws Exception {
    Login login = login("asking");
    String[] form = {
      "client_id", "asking", "scope", "notes", "state", login.authorize().text("state")
    };
    log.record("consent: given", login.exchange(login.submit("/oauth2/authorize", form)));
    log.record("consent: remembered", login.tokens());
  }

  private void device() throws Exception {
    Login login = new Login(server, "viewer", "asking");
    Response codes = login.call("device_authorization", "scope", "notes");
    String grant = "urn:ietf:params:oauth:grant-type:device_code";
    String[] poll = {"grant_type", grant, "device_code", codes.text("device_code")};
    log.record("device: early", login.call("token", poll));
    String page = "/oauth2/device_verification";
    String code = codes.text("user_code");
    String state = login.open(page, "user_code", code).text("state");
    login.submit(page, "client_id", "asking", "scope", "notes", "state", state, "user_code", code);
    log.record("device: refresh", login.refresh(login.call("token", poll)));
    log.record("device: again", login.call("token", poll));
  }

  private void pushedRequest() throws Exception {
    Login login = login("web");
    String uri = login.call("par", login.authorizationRequest()).text("request_uri");
    String[] query = {"client_id", "web", "request_uri", uri};
    log.record("pushed: code", login.exchange(login.open("/oauth2/authorize", query)));
    log.record("pushed: again", login.open("/oauth2/authorize", query));
  }

  private void tokenExchange() throws Exception {
    Login service = login("keeping");
    Response own = service.call("token", "grant_type", "client_credentials", "scope", "notes");
    log.record("client credentials", service.introspect(own, ACCESS));
    String type = "urn:ietf:params:oauth:token-type:access_token";
    String[] form = {
      "grant_type",
      "urn:ietf:params:oauth:grant-type:token-exchange",
      "subject_token",
      login("web").tokens().text(ACCESS),
      "subject_token_type",
      type,
      "actor_token",
      own.text(ACCESS),
      "actor_token_type",
      type
    };
    log.record("exchanged token", service.introspect(service.call("token", form), ACCESS));
  }

  private void useTokensAfterExpiry() throws Exception {
    Login hasty = new Login(server, "sleeper", "hasty");
    Response expired = hasty.tokens();
    Login brief = login("brief");
    Response outlasting = brief.tokens();
    Login login = login("web");
    Response spent = login.tokens();
    Response newest = login.refresh(login.refresh(spent));

    // Wait past the grace period, and past the minute for which expired records are kept.
    Thread.sleep(StoryServer.SHORT_LIFETIME.plusSeconds(62).toMillis());
    log.record("outlasting: access token", brief.introspect(outlasting, ACCESS));
    log.record("outlasting: refresh token", brief.introspect(outlasting, REFRESH));
    log.record("outlasting: refresh", brief.refresh(outlasting));
    log.record("expired: refresh", hasty.refresh(expired));
    log.record("expired: ID token", hasty.introspect(expired, ID));
    log.record("expired: logout", hasty.logOut(expired));
    log.record("late: spent token", login.introspect(spent, REFRESH));
    log.record("late: newest token", login.introspect(newest, REFRESH));
    log.record("late: refresh", login.refresh(spent));
    log.record(
        "A refresh token is reused after its grace, and the newest is introspected.",
        login.introspect(newest, REFRESH));
    log.record("late: logout", login.logOut(newest));
  }

  private static Login withProofs(Login login) throws Exception {
    ECKey key = new ECKeyGenerator(Curve.P_256).generate();
    var header = new JWSHeader.Builder(JWSAlgorithm.ES256).type(new JOSEObjectType("dpop+jwt"));
    var claims = new JWTClaimsSet.Builder().claim("htm", "POST");
    claims.claim("htu", login.server + "/oauth2/token");
    login.proofs =
        () -> {
          claims.jwtID(UUID.randomUUID().toString()).issueTime(new Date());
          SignedJWT proof = new SignedJWT(header.jwk(key.toPublicJWK()).build(), claims.build());
          proof.sign(new ECDSASigner(key));
          return proof.serialize();
        };
    return login;
  }
}

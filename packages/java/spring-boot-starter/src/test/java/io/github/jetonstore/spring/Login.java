package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.CookieManager;
import java.net.HttpCookie;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.List;
import java.util.StringJoiner;
import java.util.concurrent.Callable;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.springframework.context.ApplicationContext;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/**
 * Simulates a user's browser and an OAuth client. Form fields are passed as alternating names and
 * values.
 */
final class Login {
  static final String CALLBACK = "http://127.0.0.1:1/callback";
  static final String PASSWORD = "wonderland";

  /** The PKCE example of RFC 7636. */
  private static final String VERIFIER = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";

  private static final String CHALLENGE = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";
  private static final HttpClient BACK_CHANNEL = HttpClient.newHttpClient();

  final URI server;
  private final String client;
  private final CookieManager cookies = new CookieManager();
  private final HttpClient browser = HttpClient.newBuilder().cookieHandler(cookies).build();

  /** Creates a DPoP proof for each request to the token endpoint. Null disables DPoP. */
  Callable<String> proofs;

  /** Signs the user in at the server. */
  Login(ApplicationContext server, String user, String client) throws Exception {
    this.server =
        URI.create("http://127.0.0.1:" + server.getEnvironment().getProperty("local.server.port"));
    this.client = client;
    submit("/login", "username", user, "password", PASSWORD);
  }

  /** An HTTP response from the server. */
  record Response(int status, String location, String body) {
    JsonNode json() {
      return JsonMapper.shared().readTree(body.startsWith("{") ? body : "{}");
    }

    /** Returns a required value from the response's JSON, redirect or form. */
    String text(String name) {
      if (json().has(name)) {
        return json().get(name).asString();
      }
      Matcher value =
          Pattern.compile("[?&\"]" + name + "(?:=|\" value=\")([^&\"]+)").matcher(location + body);
      assertTrue(value.find(), () -> "no " + name + " in " + this);
      return value.group(1);
    }
  }

  String[] authorizationRequest() {
    return new String[] {
      "response_type",
      "code",
      "client_id",
      client,
      "scope",
      "openid notes",
      "redirect_uri",
      CALLBACK,
      "code_challenge",
      CHALLENGE,
      "code_challenge_method",
      "S256"
    };
  }

  Response authorize() throws Exception {
    return open("/oauth2/authorize", authorizationRequest());
  }

  Response tokens() throws Exception {
    return exchange(authorize());
  }

  Response exchange(Response redirect, String... more) throws Exception {
    String code =
        form("code", redirect.text("code"), "redirect_uri", CALLBACK, "code_verifier", VERIFIER);
    return post("token", "grant_type=authorization_code&" + code + "&" + form(more));
  }

  Response refresh(Response tokens, String... more) throws Exception {
    String token = form("refresh_token", tokens.text("refresh_token"));
    return post("token", "grant_type=refresh_token&" + token + "&" + form(more));
  }

  Response introspect(Response tokens, String name) throws Exception {
    return call("introspect", "token", tokens.text(name));
  }

  Response revoke(Response tokens, String name) throws Exception {
    return call("revoke", "token", tokens.text(name));
  }

  Response userInfo(Response tokens, String name) throws Exception {
    return send(
        BACK_CHANNEL, to("/userinfo").header("Authorization", "Bearer " + tokens.text(name)));
  }

  /** Opens the logout endpoint, and returns the resulting state of the browser's session. */
  String logOut(Response tokens) throws Exception {
    String hint = tokens.text("id_token");
    Response answer =
        open("/connect/logout", "id_token_hint", hint, "post_logout_redirect_uri", CALLBACK);
    return answer.status()
        + (authorize().location().contains("code=") ? ", still logged in" : ", logged out");
  }

  /** Calls an endpoint as the OAuth client. */
  Response call(String endpoint, String... fields) throws Exception {
    return post(endpoint, form(fields));
  }

  /** Returns the name of the user whom the application's own pages see, or "nobody". */
  String user() throws Exception {
    return open("/pages/me").body();
  }

  List<HttpCookie> lastingCookies() {
    return cookies.getCookieStore().getCookies().stream()
        .filter(cookie -> cookie.getMaxAge() > 0)
        .toList();
  }

  /**
   * Restarts the browser with only these cookies, and returns the user at the pages below a path.
   */
  String userAfterRestart(String path, List<HttpCookie> kept) throws Exception {
    restart(kept);
    return open(path + "/pages/me").body();
  }

  /** Restarts the browser with only these cookies. */
  void restart(List<HttpCookie> kept) {
    cookies.getCookieStore().removeAll();
    for (HttpCookie cookie : kept) {
      cookie.setVersion(0);
      cookies.getCookieStore().add(server, cookie);
    }
  }

  /** Opens a page in the browser. */
  Response open(String path, String... fields) throws Exception {
    return send(browser, to(path + "?" + form(fields)).header("Accept", "text/html"));
  }

  /** Submits a form in the browser. */
  Response submit(String path, String... fields) throws Exception {
    return send(browser, withForm(path, form(fields)));
  }

  private Response post(String endpoint, String form) throws Exception {
    String basic = Base64.getEncoder().encodeToString((client + ":" + client).getBytes());
    HttpRequest.Builder request = withForm("/oauth2/" + endpoint, form);
    if (proofs != null && endpoint.equals("token")) {
      request.header("DPoP", proofs.call());
    }
    return send(BACK_CHANNEL, request.header("Authorization", "Basic " + basic));
  }

  private HttpRequest.Builder to(String path) {
    return HttpRequest.newBuilder(server.resolve(path));
  }

  private HttpRequest.Builder withForm(String path, String form) {
    return to(path)
        .header("Content-Type", "application/x-www-form-urlencoded")
        .POST(BodyPublishers.ofString(form));
  }

  private static Response send(HttpClient sender, HttpRequest.Builder request) throws Exception {
    HttpResponse<String> response = sender.send(request.build(), BodyHandlers.ofString());
    String location = response.headers().firstValue("Location").orElse("");
    return new Response(response.statusCode(), location, response.body());
  }

  private static String form(String... fields) {
    StringJoiner form = new StringJoiner("&");
    for (int name = 0; name < fields.length; name += 2) {
      form.add(fields[name] + "=" + URLEncoder.encode(fields[name + 1], StandardCharsets.UTF_8));
    }
    return form.toString();
  }
}

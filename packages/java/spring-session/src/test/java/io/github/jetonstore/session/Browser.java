package io.github.jetonstore.session;

import java.io.IOException;
import java.net.CookieManager;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.springframework.context.ApplicationContext;

/**
 * A simulated browser that sends the same cookies to all instances of the application, as if they
 * were behind one load balancer.
 */
final class Browser {
  private static final Pattern CSRF = Pattern.compile("name=\"_csrf\"[^>]*value=\"([^\"]+)\"");

  private final CookieManager cookies = new CookieManager();
  private final HttpClient http = HttpClient.newBuilder().cookieHandler(cookies).build();

  /** Returns a page's content, or its redirect target. */
  String open(ApplicationContext instance, String path) throws IOException, InterruptedException {
    return describe(http.send(request(instance, path).build(), BodyHandlers.ofString()));
  }

  void signIn(ApplicationContext instance) throws IOException, InterruptedException {
    submit(instance, "/login", "username=alice&password=wonderland");
  }

  void signOut(ApplicationContext instance) throws IOException, InterruptedException {
    submit(instance, "/logout", "");
  }

  /** Returns the session id from the cookie. */
  String session() {
    return cookies.getCookieStore().getCookies().toString();
  }

  private void submit(ApplicationContext instance, String path, String fields)
      throws IOException, InterruptedException {
    String page = open(instance, path);
    Matcher csrf = CSRF.matcher(page);
    if (!csrf.find()) {
      throw new IOException("no form at " + path + ": " + page);
    }

    String form = fields + "&_csrf=" + URLEncoder.encode(csrf.group(1), StandardCharsets.UTF_8);
    HttpRequest request =
        request(instance, path)
            .header("Content-Type", "application/x-www-form-urlencoded")
            .POST(BodyPublishers.ofString(form))
            .build();
    String next = describe(http.send(request, BodyHandlers.ofString()));
    if (!next.startsWith("to /") || next.contains("error")) {
      throw new IOException(path + " answered " + next);
    }
  }

  private static HttpRequest.Builder request(ApplicationContext instance, String path) {
    String port = instance.getEnvironment().getProperty("local.server.port");
    return HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + path))
        .header("Accept", "text/html");
  }

  private static String describe(HttpResponse<String> response) {
    return response
        .headers()
        .firstValue("Location")
        .map(location -> "to " + URI.create(location).getPath())
        .orElse(response.body());
  }
}

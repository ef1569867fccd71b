package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import tools.jackson.databind.JsonNode;

/** What one server has answered in each situation of the {@link Stories}. */
final class Transcript {
  private static final Path MANUAL = Path.of("../../../docs/frameworks/spring.md");
  private static final String HEADER = "| situation | Spring's own storage | the starter | why |\n";

  /** Fields with random values, times or ports. Only their presence is compared. */
  private static final String VARYING = ".*_token|expires_in|exp|iat|nbf|auth_time|iss|jti|sid|cnf";

  private static final String PORT = "(?<=127.0.0.1):\\d+";

  /** One situation compares these claims, so that they don't show up in all others. */
  static final Set<String> STARTERS_CLAIMS = Set.of("jeton_family", "jpos");

  private final Map<String, String> results = new TreeMap<>();
  private final Map<String, String> details = new TreeMap<>();

  void note(String situation, String result) {
    assertNull(results.put(situation, result), "noted twice: " + situation);
  }

  Login.Answer note(String situation, Login.Answer answer) {
    JsonNode json = answer.json();
    String status = (answer.status() + " " + json.path("error").asString("")).strip();
    String activity = json.path("active").asBoolean(false) ? "active" : "not active";
    note(situation, json.has("active") ? activity : status);
    Map<String, Object> fields = new TreeMap<>();
    json.forEachEntry(
        (name, value) ->
            fields.put(name, name.matches(VARYING) ? "…" : value.toString().replaceAll(PORT, "")));
    fields.keySet().removeAll(STARTERS_CLAIMS);
    details.put(situation, answer.location().replaceAll(PORT + "|(?<=code=)[^&]+", "") + fields);
    return answer;
  }

  Set<String> situations() {
    return results.keySet();
  }

  /** The situations in which the starter has answered otherwise, as the manual lists them. */
  Map<String, String> differences(Transcript starter) {
    assertEquals(situations(), starter.situations());
    Map<String, String> found = new TreeMap<>();
    for (String it : situations()) {
      System.out.println(
          it + " " + starter.results.get(it) + " " + starter.details.getOrDefault(it, ""));
      if (!results.get(it).equals(starter.results.get(it))) {
        found.put(it, results.get(it) + " | " + starter.results.get(it));
      } else if (details.containsKey(it) && !details.get(it).equals(starter.details.get(it))) {
        found.put(it, details.get(it) + " | " + starter.details.get(it));
      }
    }
    return found;
  }

  static Map<String, String> differencesInTheManual() throws IOException {
    String page = Files.readString(MANUAL).replace("`", "");
    Map<String, String> listed = new TreeMap<>();
    page.substring(page.indexOf(HEADER))
        .lines()
        .skip(2)
        .takeWhile(line -> line.startsWith("|"))
        .map(line -> line.split(" *\\| *"))
        .forEach(cells -> listed.put(cells[1], cells[2] + " | " + cells[3]));
    return listed;
  }
}

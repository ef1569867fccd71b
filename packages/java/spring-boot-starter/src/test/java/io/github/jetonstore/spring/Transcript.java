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

/** Records one server's response in each situation of the {@link Stories}. */
final class Transcript {
  private static final Path MANUAL = Path.of("../../../docs/frameworks/spring.md");
  private static final String HEADER = "| situation | Spring's own storage | the starter | why |\n";

  /** Fields with random values, times or ports. Only their presence is compared. */
  private static final String VOLATILE_FIELDS =
      ".*_token|expires_in|exp|iat|nbf|auth_time|iss|jti|sid|cnf";

  private static final String PORT = "(?<=127.0.0.1):\\d+";

  /**
   * The claims that only the starter adds. Only one scenario compares them, so that the difference
   * is reported once.
   */
  static final Set<String> STARTERS_CLAIMS = Set.of("jeton_family", "jpos");

  private final Map<String, String> results = new TreeMap<>();
  private final Map<String, String> details = new TreeMap<>();

  void record(String situation, String result) {
    assertNull(results.put(situation, result), "noted twice: " + situation);
  }

  Login.Response record(String situation, Login.Response answer) {
    JsonNode json = answer.json();
    String status = (answer.status() + " " + json.path("error").asString("")).strip();
    String activity = json.path("active").asBoolean(false) ? "active" : "not active";
    record(situation, json.has("active") ? activity : status);
    Map<String, Object> fields = new TreeMap<>();
    json.forEachEntry(
        (name, value) ->
            fields.put(
                name, name.matches(VOLATILE_FIELDS) ? "…" : value.toString().replaceAll(PORT, "")));
    fields.keySet().removeAll(STARTERS_CLAIMS);
    details.put(situation, answer.location().replaceAll(PORT + "|(?<=code=)[^&]+", "") + fields);
    return answer;
  }

  Set<String> situations() {
    return results.keySet();
  }

  /** Returns the situations in which the starter's response differs, in the manual's format. */
  Map<String, String> differences(Transcript starter) {
    assertEquals(situations(), starter.situations());
    Map<String, String> found = new TreeMap<>();
    for (String situation : situations()) {
      System.out.println(
          situation
              + " "
              + starter.results.get(situation)
              + " "
              + starter.details.getOrDefault(situation, ""));
      if (!results.get(situation).equals(starter.results.get(situation))) {
        found.put(situation, results.get(situation) + " | " + starter.results.get(situation));
      } else if (details.containsKey(situation)
          && !details.get(situation).equals(starter.details.get(situation))) {
        found.put(situation, details.get(situation) + " | " + starter.details.get(situation));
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

package io.github.jetonstore.keycloak;

import java.util.Map;

/** Edits notes, the key-value pairs that Keycloak and its extensions attach to sessions. */
final class Notes {
  private Notes() {}

  /** Sets a note. Null removes it. */
  static void set(Map<String, String> notes, String name, String value) {
    if (value == null) {
      notes.remove(name);
    } else {
      notes.put(name, value);
    }
  }
}

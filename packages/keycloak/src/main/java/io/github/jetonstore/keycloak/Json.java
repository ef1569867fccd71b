package io.github.jetonstore.keycloak;

import java.io.IOException;
import org.keycloak.util.JsonSerialization;

/** Converts entities to and from JSON. */
final class Json {
  private Json() {}

  static byte[] write(Object value) {
    try {
      return JsonSerialization.writeValueAsBytes(value);
    } catch (IOException e) {
      throw new IllegalStateException("can't serialize the entity as JSON", e);
    }
  }

  static <T> T read(byte[] json, Class<T> type) {
    try {
      return JsonSerialization.readValue(json, type);
    } catch (IOException e) {
      throw new IllegalStateException(
          "can't decode a record, which another release of jeton-keycloak may have written", e);
    }
  }
}

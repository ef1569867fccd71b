package io.github.jetonstore.json;

import java.time.Duration;
import java.time.Instant;
import java.util.Base64;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * An API message in JSON. It encodes 64-bit numbers as strings, bytes as base64, and durations and
 * instants as milliseconds. A missing field reads as its protobuf default.
 */
public final class JsonObject {
  private final Map<String, Object> members = new LinkedHashMap<>();

  /**
   * Parses a JSON object.
   *
   * @throws IllegalArgumentException if the input is not a JSON object
   */
  public static JsonObject read(byte[] bytes) {
    return of(Json.read(bytes)).orElseThrow(() -> new IllegalArgumentException("not an object"));
  }

  private static Optional<JsonObject> of(Object value) {
    if (!(value instanceof Map<?, ?> members)) {
      return Optional.empty();
    }
    JsonObject object = new JsonObject();
    members.forEach((name, member) -> object.members.put((String) name, member));
    return Optional.of(object);
  }

  /** Returns the fields, in the representation of {@link Json}. */
  public Map<String, Object> members() {
    return members;
  }

  /** Serializes the object as UTF-8. */
  public byte[] write() {
    return Json.write(members);
  }

  /** Returns a shallow copy. */
  public JsonObject copy() {
    return new JsonObject().putAll(this);
  }

  /**
   * Sets a field. Rejects null, even inside a list or map, because omitting a criterion would make
   * a revocation or filter match more than the caller intended.
   */
  public JsonObject put(String name, Object value) {
    members.put(name, encode(name, value));
    return this;
  }

  public JsonObject putAll(JsonObject other) {
    members.putAll(other.members);
    return this;
  }

  private static Object encode(String name, Object value) {
    if (requireNonNull(name, value) instanceof Number number) {
      return Long.toUnsignedString(number.longValue());
    } else if (value instanceof byte[] bytes) {
      return Base64.getEncoder().encodeToString(bytes);
    } else if (value instanceof Duration duration) {
      if (duration.isNegative()) {
        throw new IllegalArgumentException(name + " is negative: " + value);
      }

      // Round up, so that a short duration never becomes zero.
      return encode(name, duration.plusNanos(999_999).toMillis());
    } else if (value instanceof Instant instant) {
      return encode(name, Duration.ofMillis(instant.toEpochMilli()));
    } else if (value instanceof List<?> items) {
      return items.stream().map(item -> encode(name, item)).toList();
    } else if (value instanceof Map<?, ?> texts) {
      texts.forEach((key, text) -> requireNonNull(name + "." + key, text));
      return new LinkedHashMap<>(texts);
    }
    return value instanceof JsonObject object ? object.members : value;
  }

  /** Returns a criterion, or throws if it is empty, which nodes would treat as a wildcard. */
  public static String criterion(String name, String value) {
    if (value == null || value.isEmpty()) {
      throw new IllegalArgumentException(
          name + " is empty, and would match all users: leave it out if you mean that");
    }
    return value;
  }

  public JsonObject putHex(String name, String digits) {
    return put(name, bytesOfHex(name, digits));
  }

  /** Decodes a hexadecimal string, such as a family id. */
  public static byte[] bytesOfHex(String name, String digits) {
    if (!requireNonNull(name, digits).matches("(\\p{XDigit}{2})*+")) {
      throw new IllegalArgumentException(name + " is not valid hexadecimal");
    }
    return HexFormat.of().parseHex(digits);
  }

  /** Returns the argument, or throws if it is null. */
  public static <T> T requireNonNull(String name, T value) {
    if (value == null) {
      throw new IllegalArgumentException(name + " is null: give a value, or leave it out");
    }
    return value;
  }

  /** Returns whether the field is present and not null. */
  public boolean has(String name) {
    return members.get(name) != null;
  }

  public String text(String name) {
    return members.get(name) instanceof String text ? text : "";
  }

  public boolean flag(String name) {
    return Boolean.TRUE.equals(members.get(name));
  }

  public Optional<Boolean> optionalFlag(String name) {
    return Optional.ofNullable(members.get(name)).map(Boolean.TRUE::equals);
  }

  public long number(String name) {
    return optionalNumber(name).orElse(0);
  }

  public OptionalLong optionalNumber(String name) {
    Object value = members.get(name);
    if (value instanceof String text) {
      return OptionalLong.of(Long.parseUnsignedLong(text));
    }
    return value instanceof Number number
        ? OptionalLong.of(number.longValue())
        : OptionalLong.empty();
  }

  public byte[] bytes(String name) {
    return Base64.getDecoder().decode(text(name));
  }

  public List<byte[]> listOfBytes(String name) {
    return texts(name).stream().map(Base64.getDecoder()::decode).toList();
  }

  /** Returns a bytes field in hexadecimal, or an empty string if it is missing. */
  public String hex(String name) {
    return HexFormat.of().formatHex(bytes(name));
  }

  public List<String> listOfHex(String name) {
    return listOfBytes(name).stream().map(HexFormat.of()::formatHex).toList();
  }

  public Duration duration(String name) {
    return Duration.ofMillis(number(name));
  }

  public Instant instant(String name) {
    return Instant.ofEpochMilli(number(name));
  }

  /** Returns a timestamp field, or empty if it is missing or 0. */
  public Optional<Instant> optionalInstant(String name) {
    return number(name) == 0 ? Optional.empty() : Optional.of(instant(name));
  }

  /** Returns a copy of a nested object, or an empty object if it is missing. */
  public JsonObject object(String name) {
    return optionalObject(name).orElseGet(JsonObject::new);
  }

  public Optional<JsonObject> optionalObject(String name) {
    return of(members.get(name));
  }

  public List<JsonObject> objects(String name) {
    return list(name).stream().map(JsonObject::of).flatMap(Optional::stream).toList();
  }

  public List<String> texts(String name) {
    return list(name).stream().map(String::valueOf).toList();
  }

  /** Returns a nested object as a map of strings. */
  public Map<String, String> map(String name) {
    Map<String, String> texts = new LinkedHashMap<>();
    object(name).members.forEach((key, value) -> texts.put(key, String.valueOf(value)));
    return texts;
  }

  /**
   * Decodes an enum field without its {@code prefix}. Unknown values become {@code UNRECOGNIZED}.
   */
  public <E extends Enum<E>> E constant(String name, Class<E> type, String prefix) {
    String text = text(name);
    try {
      return Enum.valueOf(type, text.startsWith(prefix) ? text.substring(prefix.length()) : text);
    } catch (IllegalArgumentException e) {
      return Enum.valueOf(type, "UNRECOGNIZED");
    }
  }

  public List<?> list(String name) {
    return members.get(name) instanceof List<?> items ? items : List.of();
  }
}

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
 * A message of the API as an object of JSON: numbers of 64 bits are texts, bytes base64, durations
 * and instants milliseconds. What is missing reads as protobuf's default.
 */
public final class JsonObject {
  private final Map<String, Object> members = new LinkedHashMap<>();

  /**
   * Reads an object.
   *
   * @throws IllegalArgumentException if it is none
   */
  public static JsonObject read(byte[] bytes) {
    return of(Json.read(bytes)).orElseThrow(() -> new IllegalArgumentException("no JSON object"));
  }

  private static Optional<JsonObject> of(Object value) {
    if (!(value instanceof Map<?, ?> members)) {
      return Optional.empty();
    }
    JsonObject object = new JsonObject();
    members.forEach((name, member) -> object.members.put((String) name, member));
    return Optional.of(object);
  }

  /** Its members, as {@link Json} has them. */
  public Map<String, Object> members() {
    return members;
  }

  /** It in UTF-8. */
  public byte[] write() {
    return Json.write(members);
  }

  /** Another one with the same members. */
  public JsonObject copy() {
    return new JsonObject().putAll(this);
  }

  /** Sets a member. Null is rejected, also in a list or map: a criterion would match more. */
  public JsonObject put(String name, Object value) {
    members.put(name, encode(name, value));
    return this;
  }

  public JsonObject putAll(JsonObject other) {
    members.putAll(other.members);
    return this;
  }

  private static Object encode(String name, Object value) {
    if (given(name, value) instanceof Number number) {
      return Long.toUnsignedString(number.longValue());
    } else if (value instanceof byte[] bytes) {
      return Base64.getEncoder().encodeToString(bytes);
    } else if (value instanceof Duration duration) {
      if (duration.isNegative()) {
        throw new IllegalArgumentException(name + " is negative: " + value);
      }
      // Rounded up: a short duration never becomes none.
      return encode(name, duration.plusNanos(999_999).toMillis());
    } else if (value instanceof Instant instant) {
      return encode(name, Duration.ofMillis(instant.toEpochMilli()));
    } else if (value instanceof List<?> items) {
      return items.stream().map(item -> encode(name, item)).toList();
    } else if (value instanceof Map<?, ?> texts) {
      texts.forEach((key, text) -> given(name + "." + key, text));
      return new LinkedHashMap<>(texts);
    }
    return value instanceof JsonObject object ? object.members : value;
  }

  /** Returns a text that selects something, unless it is empty: nodes read that as "any". */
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

  /** The bytes of hexadecimal digits, such as a family's id. */
  public static byte[] bytesOfHex(String name, String digits) {
    if (!given(name, digits).matches("(\\p{XDigit}{2})*+")) {
      throw new IllegalArgumentException(name + " is no hexadecimal number");
    }
    return HexFormat.of().parseHex(digits);
  }

  /** Returns an argument, unless it is null. */
  public static <T> T given(String name, T value) {
    if (value == null) {
      throw new IllegalArgumentException(name + " is null: give a value, or leave it out");
    }
    return value;
  }

  /** Whether the member is there and not null. */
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
    return value instanceof Number it ? OptionalLong.of(it.longValue()) : OptionalLong.empty();
  }

  public byte[] bytes(String name) {
    return Base64.getDecoder().decode(text(name));
  }

  public List<byte[]> listOfBytes(String name) {
    return texts(name).stream().map(Base64.getDecoder()::decode).toList();
  }

  /** Bytes in hexadecimal digits. Empty: none. */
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

  /** Empty also for the default, 0. */
  public Optional<Instant> optionalInstant(String name) {
    return number(name) == 0 ? Optional.empty() : Optional.of(instant(name));
  }

  /** A copy of a nested object. It has no members if there is none. */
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

  /** Names and their texts. */
  public Map<String, String> map(String name) {
    Map<String, String> texts = new LinkedHashMap<>();
    object(name).members.forEach((key, value) -> texts.put(key, String.valueOf(value)));
    return texts;
  }

  /** A constant by its name behind {@code prefix}; of a later release: {@code UNRECOGNIZED}. */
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

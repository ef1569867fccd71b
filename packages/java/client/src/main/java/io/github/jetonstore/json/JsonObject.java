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
  private final Map<String, Object> members;

  public JsonObject() {
    this(new LinkedHashMap<>());
  }

  private JsonObject(Map<String, Object> members) {
    this.members = members;
  }

  /**
   * Reads an object.
   *
   * @throws IllegalArgumentException if it is none
   */
  public static JsonObject read(byte[] bytes) {
    return of(Json.read(bytes)).orElseThrow(() -> new IllegalArgumentException("no JSON object"));
  }

  @SuppressWarnings("unchecked") // the reader makes no maps with other keys
  private static Optional<JsonObject> of(Object value) {
    return value instanceof Map<?, ?> members
        ? Optional.of(new JsonObject((Map<String, Object>) members))
        : Optional.empty();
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
    return new JsonObject(new LinkedHashMap<>(members));
  }

  public JsonObject put(String name, String value) {
    return set(name, value);
  }

  public JsonObject put(String name, boolean value) {
    return set(name, value);
  }

  public JsonObject put(String name, long value) {
    return set(name, Long.toUnsignedString(value));
  }

  public JsonObject put(String name, byte[] value) {
    return set(name, Base64.getEncoder().encodeToString(given(name, value)));
  }

  /** Rounded up: a short duration never becomes none. */
  public JsonObject put(String name, Duration value) {
    if (given(name, value).isNegative()) {
      throw new IllegalArgumentException(name + " is negative: " + value);
    }
    return put(name, value.plusNanos(999_999).toMillis());
  }

  public JsonObject put(String name, Instant value) {
    return put(name, Duration.ofMillis(given(name, value).toEpochMilli()));
  }

  public JsonObject put(String name, JsonObject value) {
    return set(name, given(name, value).members);
  }

  public JsonObject put(String name, Map<String, String> value) {
    // A member that is null would not be written: a criterion would silently match more.
    given(name, value).forEach((key, text) -> given(name + "." + key, text));
    return set(name, new LinkedHashMap<>(value));
  }

  /** A list of texts or objects. */
  public JsonObject put(String name, List<?> value) {
    return set(name, given(name, value).stream().map(JsonObject::item).toList());
  }

  /** A text that selects something. Nodes read an empty one as "any". */
  public JsonObject putCriterion(String name, String value) {
    if (value == null || value.isEmpty()) {
      throw new IllegalArgumentException(
          name + " is empty, and would match all users: leave it out if you mean that");
    }
    return set(name, value);
  }

  /** The bytes of hexadecimal digits, such as a family's id. */
  public JsonObject putHex(String name, String digits) {
    if (!given(name, digits).matches("(\\p{XDigit}{2})*+")) {
      throw new IllegalArgumentException(name + " is no hexadecimal number");
    }
    return put(name, HexFormat.of().parseHex(digits));
  }

  /** Returns an argument, unless it is null. */
  public static <T> T given(String name, T value) {
    if (value == null) {
      throw new IllegalArgumentException(name + " is null: give a value, or leave it out");
    }
    return value;
  }

  private JsonObject set(String name, Object value) {
    members.put(name, given(name, value));
    return this;
  }

  private static Object item(Object item) {
    if (item instanceof byte[] bytes) {
      return Base64.getEncoder().encodeToString(bytes);
    }
    return item instanceof JsonObject object ? object.members : item;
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
    if (value instanceof Number number) {
      return OptionalLong.of(number.longValue());
    }
    return value instanceof String text
        ? OptionalLong.of(Long.parseUnsignedLong(text))
        : OptionalLong.empty();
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

  /** An object without members if there is none. */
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

  private List<?> list(String name) {
    return members.get(name) instanceof List<?> items ? items : List.of();
  }
}

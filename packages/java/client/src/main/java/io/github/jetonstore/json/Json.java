package io.github.jetonstore.json;

import io.github.jetonstore.sealing.Hashes;
import java.math.BigDecimal;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Reads and writes JSON (RFC 8259), so that the client needs no library for it. Objects are maps,
 * arrays lists, whole numbers {@link Long}, others {@link BigDecimal}.
 */
public final class Json {
  /** The maximum nesting depth, which prevents a stack overflow. */
  private static final int DEPTH_MAX = 100;

  private static final Pattern LITERAL =
      Pattern.compile("true|false|null|-?(0|[1-9][0-9]*)(\\.[0-9]+)?([eE][+-]?[0-9]+)?");

  private final String text;
  private int offset;

  private Json(String text) {
    this.text = text;
  }

  /**
   * Parses one JSON value from UTF-8.
   *
   * @throws IllegalArgumentException if the input is not valid JSON
   */
  public static Object read(byte[] bytes) {
    try {
      Json json =
          new Json(StandardCharsets.UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString());
      Object value = json.value(0);
      json.skipWhitespace();
      if (json.offset < json.text.length()) {
        throw json.syntaxError("something follows the value");
      }

      return value;
    } catch (CharacterCodingException e) {
      throw new IllegalArgumentException("invalid JSON: it is not UTF-8", e);
    }
  }

  /**
   * Writes a value in UTF-8. Members that are null are left out.
   *
   * @throws IllegalArgumentException if a text has half of a surrogate pair
   */
  public static byte[] write(Object value) {
    StringBuilder out = new StringBuilder(256);
    write(value, out);
    return Hashes.strictUtf8(out.toString());
  }

  private static void write(Object value, StringBuilder out) {
    if (value instanceof String text) {
      quote(text, out);
    } else if (value instanceof Map<?, ?> members) {
      char separator = '{';
      for (Map.Entry<?, ?> member : members.entrySet()) {
        if (member.getValue() != null) {
          quote(String.valueOf(member.getKey()), out.append(separator));
          write(member.getValue(), out.append(':'));
          separator = ',';
        }
      }

      out.append(separator == '{' ? "{}" : "}");
    } else if (value instanceof Iterable<?> items) {
      char separator = '[';
      for (Object item : items) {
        write(item, out.append(separator));
        separator = ',';
      }

      out.append(separator == '[' ? "[]" : "]");
    } else if (value == null || value instanceof Boolean || value instanceof Number) {
      if (value instanceof Double number && !Double.isFinite(number)) {
        throw new IllegalArgumentException("JSON has no number " + number);
      }
      out.append(value);
    } else {
      throw new IllegalArgumentException("JSON can't hold a " + value.getClass().getName());
    }
  }

  private static void quote(String text, StringBuilder out) {
    out.append('"');
    for (int index = 0; index < text.length(); index++) {
      char character = text.charAt(index);
      if (character == '"' || character == '\\') {
        out.append('\\').append(character);
      } else if (character < ' ') {
        out.append(String.format("\\u%04x", (int) character));
      } else {
        out.append(character);
      }
    }
    out.append('"');
  }

  private Object value(int depth) {
    if (depth > DEPTH_MAX) {
      throw syntaxError("it is nested deeper than " + DEPTH_MAX);
    }
    if (accept('{')) {
      Map<String, Object> members = new LinkedHashMap<>();
      readUntil('}', () -> members.put(name(), value(depth + 1)));
      return members;
    }

    if (accept('[')) {
      List<Object> items = new ArrayList<>();
      readUntil(']', () -> items.add(value(depth + 1)));
      return items;
    }
    return accept('"') ? string() : literal();
  }

  /** Reads the members of an object, or the items of an array. */
  private void readUntil(char end, Runnable readOne) {
    if (!accept(end)) {
      do {
        readOne.run();
      } while (accept(','));
      expect(end);
    }
  }

  private String name() {
    expect('"');
    String name = string();
    expect(':');
    return name;
  }

  /** Parses a string whose opening quote has been consumed. */
  private String string() {
    StringBuilder out = new StringBuilder();
    for (char character = next(); character != '"'; character = next()) {
      out.append(character == '\\' ? escaped() : character);
    }
    return out.toString();
  }

  private char escaped() {
    char character = next();
    return switch (character) {
      case '"', '\\', '/' -> character;
      case 'b' -> '\b';
      case 'f' -> '\f';
      case 'n' -> '\n';
      case 'r' -> '\r';
      case 't' -> '\t';
      case 'u' -> (char) HexFormat.fromHexDigits("" + next() + next() + next() + next());
      default -> throw syntaxError("there is no escape \\" + character);
    };
  }

  private Object literal() {
    Matcher matcher = LITERAL.matcher(text).region(offset, text.length());
    if (!matcher.lookingAt()) {
      throw syntaxError("a value was expected");
    }

    offset = matcher.end();
    String word = matcher.group();
    return switch (word) {
      case "true", "false" -> Boolean.valueOf(word);
      case "null" -> null;
      default -> word.matches("-?[0-9]{1,18}") ? Long.valueOf(word) : new BigDecimal(word);
    };
  }

  private void skipWhitespace() {
    while (offset < text.length() && " \t\r\n".indexOf(text.charAt(offset)) >= 0) {
      offset++;
    }
  }

  private char next() {
    if (offset >= text.length()) {
      throw syntaxError("it ends too early");
    }
    return text.charAt(offset++);
  }

  /** Skips whitespace. If the given character follows, consumes it and returns true. */
  private boolean accept(char character) {
    skipWhitespace();
    boolean accepted = next() == character;
    offset -= accepted ? 0 : 1;
    return accepted;
  }

  private void expect(char character) {
    if (!accept(character)) {
      throw syntaxError("'" + character + "' was expected");
    }
  }

  private IllegalArgumentException syntaxError(String detail) {
    return new IllegalArgumentException("invalid JSON: " + detail + " (character " + offset + ")");
  }
}

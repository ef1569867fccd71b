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
  /** Deeper values are refused, before they exhaust the stack. */
  private static final int DEPTH_MAX = 100;

  private static final Pattern LITERAL =
      Pattern.compile("true|false|null|-?(0|[1-9][0-9]*)(\\.[0-9]+)?([eE][+-]?[0-9]+)?");

  private final String text;
  private int at;

  private Json(String text) {
    this.text = text;
  }

  /**
   * Reads one value, in UTF-8.
   *
   * @throws IllegalArgumentException if it is no JSON
   */
  public static Object read(byte[] bytes) {
    try {
      Json json =
          new Json(StandardCharsets.UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString());
      Object value = json.value(0);
      json.skipBlanks();
      if (json.at < json.text.length()) {
        throw json.wrong("something follows the value");
      }
      return value;
    } catch (CharacterCodingException e) {
      throw new IllegalArgumentException("no JSON: it is not UTF-8", e);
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
      char before = '{';
      for (Map.Entry<?, ?> member : members.entrySet()) {
        if (member.getValue() != null) {
          quote(String.valueOf(member.getKey()), out.append(before));
          write(member.getValue(), out.append(':'));
          before = ',';
        }
      }
      out.append(before == '{' ? "{}" : "}");
    } else if (value instanceof Iterable<?> items) {
      char before = '[';
      for (Object item : items) {
        write(item, out.append(before));
        before = ',';
      }
      out.append(before == '[' ? "[]" : "]");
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
    for (int place = 0; place < text.length(); place++) {
      char character = text.charAt(place);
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
      throw wrong("it is nested deeper than " + DEPTH_MAX);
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

  /** Reads what follows an opening quote. */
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
      default -> throw wrong("there is no escape \\" + character);
    };
  }

  private Object literal() {
    Matcher found = LITERAL.matcher(text).region(at, text.length());
    if (!found.lookingAt()) {
      throw wrong("a value was expected");
    }
    at = found.end();
    String word = found.group();
    return switch (word) {
      case "true", "false" -> Boolean.valueOf(word);
      case "null" -> null;
      default -> word.matches("-?[0-9]{1,18}") ? Long.valueOf(word) : new BigDecimal(word);
    };
  }

  private void skipBlanks() {
    while (at < text.length() && " \t\r\n".indexOf(text.charAt(at)) >= 0) {
      at++;
    }
  }

  private char next() {
    if (at >= text.length()) {
      throw wrong("it ends too early");
    }
    return text.charAt(at++);
  }

  /** Skips blanks, and the character if it is the next one. */
  private boolean accept(char character) {
    skipBlanks();
    boolean accepted = next() == character;
    at -= accepted ? 0 : 1;
    return accepted;
  }

  private void expect(char character) {
    if (!accept(character)) {
      throw wrong("'" + character + "' was expected");
    }
  }

  private IllegalArgumentException wrong(String what) {
    return new IllegalArgumentException("no JSON: " + what + " (character " + at + ")");
  }
}

package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.jetonstore.json.Json;
import java.math.BigDecimal;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class JsonTest {
  @Test
  void valuesAreReadAndWritten() {
    String text = " { \"a\" : [ 1, -2.5e3, true, null, { }, [ ] ], \" b\": \" \\u00e9\\n\\\"\" } ";
    List<Object> items =
        Arrays.asList(1L, new BigDecimal("-2.5e3"), true, null, Map.of(), List.of());
    Object value = Json.read(text.getBytes());
    assertEquals(Map.of("a", items, " b", " \u00e9\n\""), value);
    assertEquals(value, Json.read(Json.write(value)));
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "",
        "{",
        "[1,]",
        "{\"a\"}",
        "01",
        "1.",
        "tru",
        "\"\\u12g4\"",
        "\"a",
        "{} x",
        "<p>"
      })
  void invalidJsonIsRejected(String text) {
    assertThrows(IllegalArgumentException.class, () -> Json.read(text.getBytes()));
  }
}

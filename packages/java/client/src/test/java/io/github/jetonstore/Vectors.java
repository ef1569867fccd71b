package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import java.util.function.IntFunction;

/** The test vectors that clients in all languages share. */
public final class Vectors {
  private static final Path FOLDER = Path.of("../../../conformance/vectors");

  private Vectors() {}

  public static JsonObject read(String name) {
    try {
      return JsonObject.read(Files.readAllBytes(FOLDER.resolve(name)));
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  public static byte[] hex(JsonObject vector, String name) {
    return HexFormat.of().parseHex(vector.text(name));
  }

  /** Returns a fake random source that yields the bytes of the vector's field "random". */
  public static IntFunction<byte[]> random(JsonObject vector) {
    byte[] bytes = hex(vector, "random");
    int[] at = {0};
    return count -> {
      at[0] += count;
      return java.util.Arrays.copyOfRange(bytes, at[0] - count, at[0]);
    };
  }
}

package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.List;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * One page of a listing. A page can be short or empty even if more pages follow.
 *
 * @param <T> the type of the items
 * @param items its items
 * @param next the token of the next page, or empty on the last page
 */
public record Page<T>(List<T> items, String next) {
  /** Returns a decoder for a page whose items are in the response field {@code name}. */
  static <T> Function<JsonObject, Page<T>> of(String name, Function<JsonObject, T> item) {
    return json -> of(json, Step.outcome(json, "page").objects(name).stream().map(item).toList());
  }

  static <T> Page<T> of(JsonObject response, List<T> items) {
    return new Page<>(items, Step.outcome(response, "page").text("nextPageToken"));
  }

  /** Returns all items of a listing. Pages are fetched when their first item is needed. */
  static <T> Stream<T> all(Function<String, Answer<Page<T>>> fetch) {
    return Stream.iterate(
            fetch.apply("").orElseThrow(),
            page -> page != null,
            page -> page.next().isEmpty() ? null : fetch.apply(page.next()).orElseThrow())
        .flatMap(page -> page.items().stream());
  }
}

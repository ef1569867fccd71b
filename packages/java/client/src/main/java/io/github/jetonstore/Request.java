package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.ArrayList;
import java.util.List;

/**
 * The base class of fluent request builders.
 *
 * @param <T> the subclass, which each call returns
 */
abstract class Request<T extends Request<T>> {
  private final JsonObject json = new JsonObject();

  JsonObject json() {
    return json;
  }

  @SuppressWarnings("unchecked") // T is always the subclass itself
  T with(String name, Object value) {
    json.put(name, value);
    return (T) this;
  }

  T withCriterion(String name, String value) {
    return with(name, JsonObject.criterion(name, value));
  }

  T withHex(String name, String digits) {
    return with(name, JsonObject.bytesOfHex(name, digits));
  }

  /** Sets a member of a nested object. */
  T withMember(String object, String name, Object value) {
    return with(object, json.object(object).put(name, value));
  }

  /** Appends an item to a list. */
  T withItem(String list, Object item) {
    List<Object> items = new ArrayList<>(json.list(list));
    items.add(item);
    return with(list, items);
  }
}

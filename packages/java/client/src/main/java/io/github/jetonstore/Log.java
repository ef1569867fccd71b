package io.github.jetonstore;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** The client's warnings, in the logger {@code io.github.jetonstore}. They contain no secret. */
final class Log {
  private static final System.Logger LOGGER = System.getLogger("io.github.jetonstore");
  private static final Set<String> WARNED_TOPICS = ConcurrentHashMap.newKeySet();

  private Log() {}

  /** Logs a warning, with line breaks and control characters replaced by spaces. */
  static void warn(String message) {
    LOGGER.log(System.Logger.Level.WARNING, message.replaceAll("\\R|\\p{Cc}", " "));
  }

  /** Logs only the first message of a topic in this process. */
  static void warnOnce(String topic, String message) {
    if (WARNED_TOPICS.add(topic)) {
      warn(message);
    }
  }
}

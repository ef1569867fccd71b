package io.github.jetonstore.spring;

import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletRequestEvent;
import jakarta.servlet.ServletRequestListener;
import java.time.Instant;

/** Notes when each request begins. A listener runs before all of the application's filters. */
final class RequestTimer implements ServletRequestListener {
  private static final String ATTRIBUTE = RequestTimer.class.getName();

  @Override
  public void requestInitialized(ServletRequestEvent event) {
    event.getServletRequest().setAttribute(ATTRIBUTE, System.currentTimeMillis());
  }

  /** Returns whether a time lies between the start of the request and now. */
  static boolean isDuring(ServletRequest request, Instant time) {
    return request.getAttribute(ATTRIBUTE) instanceof Long startMs
        && startMs <= time.toEpochMilli()
        && time.toEpochMilli() <= System.currentTimeMillis();
  }
}

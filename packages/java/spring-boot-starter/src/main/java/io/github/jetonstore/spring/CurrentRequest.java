package io.github.jetonstore.spring;

import jakarta.servlet.http.HttpServletRequest;
import java.util.Optional;
import java.util.regex.Pattern;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;

/**
 * Finds the HTTP request that this thread serves, because Spring doesn't pass the request to the
 * authorization service or the consent service.
 */
final class CurrentRequest {
  private static final Pattern ADDRESS = Pattern.compile("[0-9a-fA-F.:]{2,45}");

  private CurrentRequest() {}

  static Optional<HttpServletRequest> get() {
    if (RequestContextHolder.getRequestAttributes() instanceof ServletRequestAttributes web) {
      return Optional.of(web.getRequest());
    }
    return Optional.empty();
  }

  /**
   * Returns the client's IP address, or "" if the container reports anything else. Behind a proxy,
   * the container may report any text as the address.
   */
  static String address(HttpServletRequest request) {
    return Optional.ofNullable(request.getRemoteAddr())
        .map(address -> address.replace("[", "").replace("]", ""))
        .filter(ADDRESS.asMatchPredicate())
        .orElse("");
  }
}

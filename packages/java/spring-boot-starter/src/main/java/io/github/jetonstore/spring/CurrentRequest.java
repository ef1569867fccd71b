package io.github.jetonstore.spring;

import jakarta.servlet.http.HttpServletRequest;
import java.util.Optional;
import java.util.regex.Pattern;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;

/** The HTTP request that this thread serves. Spring doesn't pass it to its storage. */
final class CurrentRequest {
  private static final Pattern ADDRESS = Pattern.compile("[0-9a-fA-F.:]{2,45}");

  private CurrentRequest() {}

  static Optional<HttpServletRequest> get() {
    if (RequestContextHolder.getRequestAttributes() instanceof ServletRequestAttributes web) {
      return Optional.of(web.getRequest());
    }
    return Optional.empty();
  }

  /** Returns the client's address, or "". Behind a proxy, the container may report any text. */
  static String address(HttpServletRequest request) {
    return Optional.ofNullable(request.getRemoteAddr())
        .map(address -> address.replace("[", "").replace("]", ""))
        .filter(ADDRESS.asMatchPredicate())
        .orElse("");
  }
}

package example;

import java.util.List;
import java.util.Scanner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.authentication.event.AuthenticationSuccessEvent;
import org.springframework.security.core.userdetails.User;
import org.springframework.security.core.userdetails.UserDetailsService;
import org.springframework.security.crypto.password.NoOpPasswordEncoder;
import org.springframework.security.crypto.password.PasswordEncoder;

/** Spring Boot's default authorization server, with any number of users. */
@EnableAutoConfiguration
public class Provider {
  private final Scanner driver = new Scanner(System.in);

  public static void main(String[] arguments) {
    SpringApplication.run(Provider.class, arguments);
  }

  @Bean
  UserDetailsService users() {
    return name -> new User(name, "wonderland", List.of());
  }

  @Bean
  @SuppressWarnings("deprecation") // Hashing would take most of the test's time.
  PasswordEncoder passwords() {
    return NoOpPasswordEncoder.getInstance();
  }

  /** Holds each login after its password check, until the driver lets it continue. */
  @EventListener
  void holdLogin(AuthenticationSuccessEvent event) {
    if (event.getAuthentication() instanceof UsernamePasswordAuthenticationToken) {
      System.out.println("checked");
      driver.nextLine();
    }
  }
}

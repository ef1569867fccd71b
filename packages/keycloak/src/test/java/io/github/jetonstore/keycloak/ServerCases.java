package io.github.jetonstore.keycloak;

import jakarta.ws.rs.GET;
import jakarta.ws.rs.Path;
import jakarta.ws.rs.PathParam;
import jakarta.ws.rs.core.Response;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.function.Function;
import org.keycloak.Config;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.KeycloakModelUtils;
import org.keycloak.services.resource.RealmResourceProvider;
import org.keycloak.services.resource.RealmResourceProviderFactory;

/**
 * Runs test cases inside a real Keycloak, at {@code GET /realms/shop/cases/NAME}. The response
 * reports any failure.
 */
public final class ServerCases implements RealmResourceProviderFactory {
  static final int THREADS = 20;

  @Override
  public String getId() {
    return "cases";
  }

  @Override
  public RealmResourceProvider create(KeycloakSession session) {
    KeycloakSessionFactory factory = session.getKeycloakSessionFactory();
    return new RealmResourceProvider() {
      @Override
      public Object getResource() {
        return new Resource(factory);
      }

      @Override
      public void close() {}
    };
  }

  @Override
  public void init(Config.Scope config) {}

  @Override
  public void postInit(KeycloakSessionFactory factory) {}

  @Override
  public void close() {}

  /** The REST resource that runs a test case by name. */
  public static final class Resource {
    private final KeycloakSessionFactory factory;

    Resource(KeycloakSessionFactory factory) {
      this.factory = factory;
    }

    @GET
    @Path("{name}")
    public Response run(@PathParam("name") String name) {
      try {
        ProviderCases.class
            .getDeclaredMethod(name, KeycloakSessionFactory.class)
            .invoke(new ProviderCases(), factory);
        return Response.ok("passed").build();
      } catch (ReflectiveOperationException e) {
        StringWriter trace = new StringWriter();
        (e.getCause() == null ? e : e.getCause()).printStackTrace(new PrintWriter(trace));
        return Response.status(500).entity(trace.toString()).type("text/plain").build();
      }
    }
  }

  /** Runs a task in its own Keycloak transaction, with the realm {@code shop}. */
  static <T> T request(KeycloakSessionFactory factory, Function<KeycloakSession, T> request) {
    return KeycloakModelUtils.runJobInTransactionWithResult(
        factory,
        session -> {
          session.getContext().setRealm(shop(session));
          return request.apply(session);
        });
  }

  static RealmModel shop(KeycloakSession session) {
    return session.realms().getRealmByName("shop");
  }

  /** Runs a task in many threads concurrently. */
  static <T> List<T> runConcurrently(Callable<T> task) throws Exception {
    ExecutorService threads = Executors.newFixedThreadPool(THREADS);
    try {
      List<T> results = new ArrayList<>();
      for (Future<T> result : threads.invokeAll(java.util.Collections.nCopies(THREADS, task))) {
        results.add(result.get());
      }
      return results;
    } finally {
      threads.shutdown();
    }
  }

  static void assertEqual(Object expected, Object actual) {
    if (!Objects.equals(expected, actual)) {
      throw new AssertionError("expected " + expected + ", but it is " + actual);
    }
  }
}

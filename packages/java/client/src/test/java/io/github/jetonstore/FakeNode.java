package io.github.jetonstore;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import io.github.jetonstore.json.JsonObject;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** A stub node that returns scripted responses, and records its requests. */
final class FakeNode implements AutoCloseable {
  /** Computes the response to each request. */
  interface Behaviour {
    /** Returns a status and a body, or null to drop the connection. */
    Reply answer(JsonObject request) throws Exception;
  }

  record Reply(int status, String body) {}

  final List<JsonObject> requests = new CopyOnWriteArrayList<>();
  final List<String> keys = new CopyOnWriteArrayList<>();
  final List<String> parents = new CopyOnWriteArrayList<>();
  private final HttpServer server;
  private final ExecutorService threads = Executors.newCachedThreadPool();

  FakeNode(Behaviour behaviour) throws IOException {
    server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.setExecutor(threads);
    server.createContext("/v1/", exchange -> serve(exchange, behaviour));
    server.start();
  }

  private void serve(HttpExchange exchange, Behaviour behaviour) throws IOException {
    try (exchange) {
      byte[] content = exchange.getRequestBody().readAllBytes();
      JsonObject request = content.length == 0 ? new JsonObject() : JsonObject.read(content);
      requests.add(request);
      String key = exchange.getRequestHeaders().getFirst("Authorization");
      keys.add(key == null ? "" : key);
      String parent = exchange.getRequestHeaders().getFirst("traceparent");
      parents.add(parent == null ? "" : parent);
      Reply reply = behaviour.answer(request);
      if (reply != null) {
        byte[] body = reply.body().getBytes();
        exchange.sendResponseHeaders(reply.status(), body.length);
        exchange.getResponseBody().write(body);
      }
    } catch (Exception e) {
      throw new IOException(e);
    }
  }

  /** Adds a handler for another path, whose requests are not recorded. */
  FakeNode at(String path, HttpHandler handler) {
    server.createContext(path, handler);
    return this;
  }

  static void respond(HttpExchange exchange, String text) throws IOException {
    try (exchange) {
      exchange.getRequestBody().readAllBytes();
      exchange.sendResponseHeaders(200, text.length());
      exchange.getResponseBody().write(text.getBytes());
    }
  }

  String address() {
    return "127.0.0.1:" + server.getAddress().getPort();
  }

  @Override
  public void close() {
    server.stop(0);
    threads.shutdownNow();
  }
}

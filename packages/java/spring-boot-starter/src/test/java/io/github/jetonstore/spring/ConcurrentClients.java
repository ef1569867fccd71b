package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Runs one task in many concurrent clients. */
final class ConcurrentClients {
  private static final int REFRESHES = 64;

  private ConcurrentClients() {}

  /** Runs the task concurrently, and returns all results. */
  static <T> List<T> all(int size, Callable<T> task) throws Exception {
    ExecutorService threads = Executors.newFixedThreadPool(size);
    try {
      CyclicBarrier start = new CyclicBarrier(size);
      List<Future<T>> started = new ArrayList<>();
      for (int client = 0; client < size; client++) {
        started.add(
            threads.submit(
                () -> {
                  start.await();
                  return task.call();
                }));
      }

      List<T> results = new ArrayList<>();
      for (Future<T> result : started) {
        results.add(result.get());
      }
      return results;
    } finally {
      threads.shutdownNow();
    }
  }

  /** Refreshes one token concurrently, asserts success, and returns the new refresh tokens. */
  static List<Login.Response> refresh(Login login, Login.Response first) throws Exception {
    List<Login.Response> responses = all(REFRESHES, () -> login.refresh(first));
    responses.forEach(answer -> assertEquals(200, answer.status(), answer.json().toString()));
    long tokens = responses.stream().map(answer -> answer.text("refresh_token")).distinct().count();
    assertEquals(REFRESHES, tokens);
    return responses;
  }
}

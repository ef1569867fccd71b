package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Many clients that do the same at once. */
final class Crowd {
  private static final int REFRESHES = 64;

  private Crowd() {}

  /** Returns what all of them got. */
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

  /** All of them refresh with one token, and succeed. Returns their new refresh tokens. */
  static List<Login.Answer> refresh(Login login, Login.Answer first) throws Exception {
    List<Login.Answer> answers = all(REFRESHES, () -> login.refresh(first));
    answers.forEach(answer -> assertEquals(200, answer.status(), answer.json().toString()));
    long tokens = answers.stream().map(answer -> answer.text("refresh_token")).distinct().count();
    assertEquals(REFRESHES, tokens);
    return answers;
  }
}

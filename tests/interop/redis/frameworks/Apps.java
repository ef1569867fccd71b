package frameworks;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.springframework.session.FindByIndexNameSessionRepository.*;

import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.*;
import org.redisson.config.Config;
import org.springframework.context.annotation.*;
import org.springframework.context.event.EventListener;
import org.springframework.data.annotation.Id;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.*;
import org.springframework.data.redis.core.index.Indexed;
import org.springframework.data.redis.repository.configuration.EnableRedisRepositories;
import org.springframework.data.repository.CrudRepository;
import org.springframework.session.*;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.*;
import org.springframework.session.events.*;

/** Redisson, Spring Session and Spring Data, as a program of run.py: Apps PORT DIRECTORY */
public class Apps {
  static final int ROUNDS = 5, PERMITS = 2, RATE = 3, LEASE_S = 20, HOUR_S = 3600;
  static final Set<String> events = ConcurrentHashMap.newKeySet();
  static final Set<Thread> cold = ConcurrentHashMap.newKeySet();
  static final List<Thread> threads = new ArrayList<>();
  static final Queue<Runnable> finalChecks = new ConcurrentLinkedQueue<>();
  static final Semaphore lockPlaces = new Semaphore(1), permitPlaces = new Semaphore(PERMITS);
  static int port;
  static Path directory;
  static RedisIndexedSessionRepository sessions;
  static Tokens tokens;
  static StringRedisTemplate redis;

  @RedisHash("token")
  public record Token(@Id String id, @Indexed String user, @TimeToLive long seconds) {}

  public interface Tokens extends CrudRepository<Token, String> {
    List<Token> findByUser(String user);
  }

  @Configuration(proxyBeanMethods = false)
  @EnableRedisIndexedHttpSession
  @EnableRedisRepositories(
      considerNestedRepositories = true,
      enableKeyspaceEvents = RedisKeyValueAdapter.EnableKeyspaceEvents.ON_STARTUP)
  public static class Beans {
    @Bean
    LettuceConnectionFactory redisConnectionFactory() {
      return new LettuceConnectionFactory("127.0.0.1", port);
    }

    @Bean
    StringRedisTemplate redisTemplate(LettuceConnectionFactory factory) {
      return new StringRedisTemplate(factory);
    }

    @EventListener
    void receive(AbstractSessionEvent event) {
      events.add(event.getClass().getSimpleName() + event.getSessionId());
    }
  }

  public static void main(String[] arguments) throws Exception {
    port = Integer.parseInt(arguments[0]);
    directory = Path.of(arguments[1]);
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    var spring = new AnnotationConfigApplicationContext(Beans.class);
    sessions = spring.getBean(RedisIndexedSessionRepository.class);
    tokens = spring.getBean(Tokens.class);
    redis = spring.getBean(StringRedisTemplate.class);
    var config = new Config().setNettyThreads(2);
    config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
    var clients = List.of(connect(config), connect(config), connect(config));

    checkEvents("before");
    checkWaiters("before", clients);
    startSpring();
    startRedisson(clients);
    await("progress before the kill", cold::isEmpty);
    Files.createFile(directory.resolve("warm-" + ProcessHandle.current().pid()));
    for (var thread : threads) thread.join();
    finalChecks.forEach(Runnable::run);
    checkEvents("after");
    checkWaiters("after", clients);
    System.exit(0);
  }

  static RedissonClient connect(Config config) {
    config.useSingleServer().setConnectionMinimumIdleSize(3);
    return Redisson.create(config);
  }

  static void startSpring() {
    repeat("Spring Session", () -> {
      String user = UUID.randomUUID().toString();
      String kept = logIn(sessions, user, HOUR_S), deleted = logIn(sessions, user, HOUR_S);
      sessions.deleteById(deleted);
      return finalChecks.add(() -> {
        var found = sessions.findByPrincipalName(user).keySet();
        require(found.equals(Set.of(kept)), "found the web sessions " + found + ", not " + kept);
        require(sessions.findById(deleted) == null, "a deleted web session is back");
      });
    });
    repeat("Spring Data", () -> {
      String user = UUID.randomUUID().toString();
      tokens.save(new Token("kept-" + user, user, HOUR_S));
      tokens.delete(tokens.save(new Token("deleted-" + user, user, HOUR_S)));
      return finalChecks.add(() -> {
        var found = tokens.findByUser(user).stream().map(Token::id).toList();
        require(found.equals(List.of("kept-" + user)), user + " has the tokens " + found);
        require(tokens.findById("deleted-" + user).isEmpty(), "a deleted token is back");
      });
    });
  }

  static void startRedisson(List<RedissonClient> clients) {
    var passed = new AtomicInteger();
    finalChecks.add(() -> require(passed.get() == RATE, "the limiter passed " + passed));
    for (var client : clients) {
      var lock = client.getLock("lock");
      repeat("Redisson lock", () -> {
        if (!lock.tryLock(2, LEASE_S, SECONDS)) return false;
        hold(lockPlaces, "lock");
        // If Redisson has resent its script, this thread holds the lock twice.
        do lock.unlock(); while (lock.isHeldByCurrentThread());
        return true;
      });
      // The plain semaphore loses or gains a permit when Redisson resends a script.
      var semaphore = client.getPermitExpirableSemaphore("semaphore");
      semaphore.trySetPermits(PERMITS);
      repeat("Redisson semaphore", () -> {
        String permit = semaphore.tryAcquire(2, LEASE_S, SECONDS);
        if (permit == null) return false;
        hold(permitPlaces, "semaphore");
        return semaphore.tryRelease(permit);
      });
    }
    RRateLimiter hourly = clients.get(0).getRateLimiter("hourly");
    RRateLimiter refilled = clients.get(1).getRateLimiter("refilled");
    hourly.trySetRate(RateType.OVERALL, RATE, Duration.ofHours(1));
    refilled.trySetRate(RateType.OVERALL, RATE, Duration.ofSeconds(1));
    repeat("Redisson limiter", () -> {
      if (hourly.tryAcquire()) passed.incrementAndGet();
      return refilled.tryAcquire();
    });
  }

  /** A subscriber misses events while it reconnects, so this check doesn't run during the kill. */
  static void checkEvents(String when) throws Exception {
    String user = "user-" + when;
    String expired = logIn(sessions, user, 3), deleted = logIn(sessions, user, HOUR_S);
    tokens.save(new Token(when, user, 3));
    await("SessionCreatedEvent", () -> events.contains("SessionCreatedEvent" + deleted));
    sessions.deleteById(deleted);
    await("SessionDeletedEvent", () -> events.contains("SessionDeletedEvent" + deleted));
    await("SessionExpiredEvent", () -> events.contains("SessionExpiredEvent" + expired));
    await("end of the web sessions", () -> sessions.findByPrincipalName(user).isEmpty());
    await("cleaning of the token's index", () -> !redis.hasKey("token:user:" + user));
    require(tokens.findById(when).isEmpty(), "an expired token is still there");
    System.out.println("Spring: received the events " + when + " the kill");
  }

  /** No lease ends during this check, so only a message can wake a waiter. */
  static void checkWaiters(String when, List<RedissonClient> clients) throws Exception {
    var finished = new AtomicInteger();
    for (var client : clients) {
      var lock = client.getLock("long-lock");
      var semaphore = client.getSemaphore("plain-semaphore");
      semaphore.trySetPermits(PERMITS);
      start(() -> {
        for (int round = 0; round < ROUNDS; round++) {
          semaphore.acquire();
          require(permitPlaces.tryAcquire(), "the plain semaphore has too many holders");
          lock.lock(HOUR_S, SECONDS);
          hold(lockPlaces, "lock");
          lock.unlock();
          permitPlaces.release();
          semaphore.release();
        }
        return finished.incrementAndGet();
      });
    }
    await("message for Redisson's waiters", () -> finished.get() == clients.size());
    System.out.println("Redisson: woke the waiters " + when + " the kill");
  }

  static <S extends Session> String logIn(SessionRepository<S> store, String user, int seconds) {
    S session = store.createSession();
    session.setAttribute(PRINCIPAL_NAME_INDEX_NAME, user);
    session.setMaxInactiveInterval(Duration.ofSeconds(seconds));
    store.save(session);
    return session.getId();
  }

  static void hold(Semaphore places, String name) throws InterruptedException {
    require(places.tryAcquire(), "the " + name + " has too many holders");
    Thread.sleep(50);
    places.release();
  }

  /** Repeats a step in a new thread until it has returned true often enough after the kill. */
  static void repeat(String name, Callable<Boolean> step) {
    cold.add(start(() -> {
      int before = 0, after = 0;
      while (after < ROUNDS) {
        Thread.sleep(100);
        boolean killed = Files.exists(directory.resolve("killed"));
        try {
          if (!step.call()) continue;
          if (killed) after++;
          else if (++before >= ROUNDS) cold.remove(Thread.currentThread());
        } catch (RuntimeException error) {
          if (before == 0) throw error;
          System.out.printf("%s: %.200s%n", name, error);
        }
      }
      System.out.println(name + ": " + before + " rounds before the kill, " + after + " after");
      return null;
    }));
  }

  static Thread start(Callable<?> work) {
    var thread = new Thread(() -> {
      try {
        work.call();
      } catch (Throwable error) {
        fail(error);
      }
    });
    threads.add(thread);
    thread.start();
    return thread;
  }

  static void await(String what, Callable<Boolean> hasHappened) throws Exception {
    for (int tries = 0; !hasHappened.call(); tries++) {
      require(tries < 900, "no " + what);
      Thread.sleep(100);
    }
  }

  static void require(boolean holds, String problem) {
    if (!holds) throw new AssertionError(problem);
  }

  static void fail(Throwable error) {
    error.printStackTrace();
    System.exit(1);
  }
}

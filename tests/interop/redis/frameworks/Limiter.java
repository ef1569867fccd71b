package frameworks;

import static frameworks.Apps.*;

import java.nio.*;
import java.nio.file.*;
import java.time.*;
import java.util.*;
import org.redisson.api.*;
import org.redisson.config.Config;
import redis.clients.jedis.Jedis;

/** Redisson's rate limiter after a long pause, as a program of run.py: Limiter PORT DIRECTORY */
public class Limiter {
  /** By default, more permits than one command can read. */
  static final int PERMITS = Integer.parseInt(System.getenv().getOrDefault("PERMITS", "800000"));
  static final int PERMITS_PER_COMMAND = 1_000;
  static final int TIMEOUT_MS = 60_000;

  public static void main(String[] arguments) throws Exception {
    int port = Integer.parseInt(arguments[0]);
    var directory = Path.of(arguments[1]);
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    var config = new Config().setNettyThreads(2);
    config.useSingleServer().setAddress("redis://127.0.0.1:" + port).setTimeout(TIMEOUT_MS);
    var limiter = connect(config).getRateLimiter("daily");
    limiter.trySetRate(RateType.OVERALL, PERMITS, Duration.ofDays(1));

    var jedis = new Jedis("127.0.0.1", port, TIMEOUT_MS);
    spendAllPermitsLongAgo(jedis);
    var startedAt = Instant.now();
    var acquired = limiter.tryAcquireAsync().toCompletableFuture();
    long longestWaitMs = 0;
    while (!acquired.isDone()) {
      Thread.sleep(20);
      var sentAt = Instant.now();
      jedis.eval("return redis.call('INCR', KEYS[1])", 1, "bystander");
      longestWaitMs = Math.max(longestWaitMs, millisSince(sentAt));
    }
    require(acquired.get(), "the limiter has refused a permit");
    System.out.printf("Redisson: released %d permits in %d ms; another script took up to %d ms%n",
        PERMITS, millisSince(startedAt), longestWaitMs);
    require(jedis.zcard("{daily}:permits") == 1, "expired permits remain");
    require(limiter.availablePermits() == PERMITS - 1, "the limiter has miscounted");
    Files.createFile(directory.resolve("warm-" + ProcessHandle.current().pid()));

    await("kill", () -> Files.exists(directory.resolve("killed")));
    Sentinel.retry("permit after the kill", limiter::tryAcquire);
    System.exit(0);
  }

  /** Writes what single calls of tryAcquire() would have written: a random id and a count each. */
  static void spendAllPermitsLongAgo(Jedis jedis) {
    var random = new Random(1);
    var id = new byte[16];
    var permits = new HashMap<byte[], Double>();
    long longAgoMs = Instant.now().minus(Duration.ofDays(2)).toEpochMilli();
    for (int count = 1; count <= PERMITS; count++) {
      random.nextBytes(id);
      var permit = ByteBuffer.allocate(1 + id.length + 4).order(ByteOrder.LITTLE_ENDIAN);
      permits.put(permit.put((byte) id.length).put(id).putInt(1).array(), (double) longAgoMs + count);
      if (count % PERMITS_PER_COMMAND == 0 || count == PERMITS) {
        jedis.zadd("{daily}:permits".getBytes(), permits);
        permits.clear();
      }
    }
    jedis.set("{daily}:value", "0");
  }

  static long millisSince(Instant start) {
    return Duration.between(start, Instant.now()).toMillis();
  }
}

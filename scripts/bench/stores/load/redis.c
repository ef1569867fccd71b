/* Load for Redis through its official C client: callers that each wait for one answer at a time.
 *
 * Every write is followed by WAIT 1 on the same connection, sent together with it: its answer
 * counts once one replica has it, too. One thread serves all connections.
 *
 * Token `generation` of family `family` is one number, family * 2^32 + generation, in 32 digits,
 * so that nobody needs to remember tokens, and what Redis holds in the end says how often each
 * rotated. Each operation is logged in the format of `pgbench --log`.
 *
 * Exit code 2: Redis refused an operation, such as a rotation whose token is not the current one.
 */
#include <errno.h>
#include <hiredis/hiredis.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>

/* Thirty days, in ms. */
#define TOKEN_LIFE "2592000000"
#define LEASE "60000"
#define WAIT_ONE_REPLICA "WAIT 1 10000"

static const char ROTATE[] = "if redis.call('HGET', KEYS[1], 'token') ~= ARGV[1] then return 0 end "
                             "redis.call('HSET', KEYS[1], 'token', ARGV[2], 'spent', ARGV[1]) "
                             "return redis.call('PEXPIRE', KEYS[1], " TOKEN_LIFE ")";
static const char CONSUME[] =
    "if redis.call('HGET', KEYS[1], 'token') ~= ARGV[1] then return 0 end "
    "return redis.call('DEL', KEYS[1])";
static const char UNLOCK[] = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end "
                             "return redis.call('DEL', KEYS[1])";

enum operation { DO_ROTATE, DO_READ, DO_CONSUME, DO_LOCK };
static const char *const OPERATIONS[] = {"rotate", "read", "consume", "lock"};

struct caller {
  redisContext *redis;
  int64_t turn;
  int64_t turns_left;
  int64_t began_us;
  /* Of a lock that is taken, and now released. */
  int is_second_step;
  /* Answers that are still to come for this step. */
  int awaited;
};

static enum operation operation;
static int64_t callers_count, keys;
static char rotate_sha[41], consume_sha[41], unlock_sha[41];
static FILE *log_file;

static int64_t now_us(void) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  return (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void fail(const char *what, const char *why) {
  fprintf(stderr, "%s: %s\n", what, why);
  exit(1);
}

static void refused(void) {
  fprintf(stderr, "refused\n");
  exit(2);
}

/* Sends a caller's next command, and for a write the WAIT behind it. */
static void send_step(struct caller *caller, int64_t number) {
  int64_t share = (keys - 1 - number) / callers_count + 1;
  int64_t key = number + callers_count * (caller->turn % share);
  int64_t token = (key << 32) + caller->turn / share;
  redisContext *redis = caller->redis;
  switch (operation) {
  case DO_ROTATE:
    redisAppendCommand(redis, "EVALSHA %s 1 family:%" PRId64 " %032" PRId64 " %032" PRId64,
                       rotate_sha, key, token, token + 1);
    break;
  case DO_READ:
    redisAppendCommand(redis, "HGET family:%" PRId64 " token", key);
    break;
  case DO_CONSUME:
    key = number + callers_count * caller->turn;
    redisAppendCommand(redis, "EVALSHA %s 1 family:%" PRId64 " %032" PRId64, consume_sha, key,
                       key << 32);
    break;
  case DO_LOCK:
    if (caller->is_second_step)
      redisAppendCommand(redis, "EVALSHA %s 1 lock:%" PRId64 " %" PRId64, unlock_sha, key, number);
    else
      redisAppendCommand(redis, "SET lock:%" PRId64 " %" PRId64 " NX PX " LEASE, key, number);
  }
  caller->awaited = 1;
  if (operation != DO_READ) {
    redisAppendCommand(redis, WAIT_ONE_REPLICA);
    caller->awaited = 2;
  }
  for (int is_done = 0; !is_done;)
    if (redisBufferWrite(redis, &is_done) != REDIS_OK)
      fail("can't write to Redis", redis->errstr);
}

/* Begins a caller's next operation; false if it was the last. */
static int begin(struct caller *caller, int64_t number, int64_t until_us) {
  int64_t now = now_us();
  int is_used_up = operation == DO_CONSUME && number + callers_count * caller->turn >= keys;
  if (now > until_us || caller->turns_left-- == 0 || is_used_up)
    return 0;
  caller->began_us = now;
  caller->is_second_step = 0;
  send_step(caller, number);
  return 1;
}

/* An answer is 1 (done, or one replica has it), OK, or a token; nothing else is a success. */
static void check(const redisReply *reply) {
  if (reply->type == REDIS_REPLY_ERROR)
    fail("Redis answered", reply->str);
  if (reply->type == REDIS_REPLY_NIL || (reply->type == REDIS_REPLY_INTEGER && reply->integer == 0))
    refused();
}

/* Takes what came for a caller; false if that ended its last operation. */
static int take(struct caller *caller, int64_t number, int64_t until_us) {
  if (redisBufferRead(caller->redis) != REDIS_OK)
    fail("can't read from Redis", caller->redis->errstr);
  void *reply;
  while (redisGetReplyFromReader(caller->redis, &reply) == REDIS_OK && reply) {
    check(reply);
    freeReplyObject(reply);
    if (--caller->awaited > 0)
      continue;
    if (operation == DO_LOCK && !caller->is_second_step) {
      caller->is_second_step = 1;
      send_step(caller, number);
      continue;
    }
    int64_t now = now_us();
    fprintf(log_file, "%" PRId64 " %" PRId64 " %" PRId64 " 0 %" PRId64 " %" PRId64 "\n", number,
            caller->turn, now - caller->began_us, now / 1000000, now % 1000000);
    caller->turn++;
    return begin(caller, number, until_us);
  }
  return 1;
}

static void load_script(redisContext *redis, const char *script, char sha[41]) {
  redisReply *reply = redisCommand(redis, "SCRIPT LOAD %s", script);
  if (!reply || reply->type != REDIS_REPLY_STRING || reply->len != 40)
    fail("can't load a script", reply ? reply->str : redis->errstr);
  memcpy(sha, reply->str, 41);
  freeReplyObject(reply);
}

int main(int count, char **arguments) {
  if (count != 9) {
    fprintf(stderr, "usage: %s PORT OPERATION CALLERS KEYS SECONDS TURNS FIRST_TURN LOG\n",
            arguments[0]);
    return 1;
  }
  while (strcmp(OPERATIONS[operation], arguments[2]) != 0)
    if (++operation > DO_LOCK)
      fail("no such operation", arguments[2]);
  callers_count = atoll(arguments[3]);
  keys = atoll(arguments[4]);
  if (!(log_file = fopen(arguments[8], "w")))
    fail(arguments[8], strerror(errno));

  struct caller *callers = calloc((size_t)callers_count, sizeof *callers);
  int poll = epoll_create1(EPOLL_CLOEXEC);
  if (!callers || poll < 0)
    fail("can't begin", strerror(errno));
  for (int64_t number = 0; number < callers_count; number++) {
    redisContext *redis = redisConnect("127.0.0.1", atoi(arguments[1]));
    if (!redis || redis->err)
      fail("can't connect to Redis", redis ? redis->errstr : "no memory");
    callers[number] = (struct caller){
        .redis = redis, .turn = atoll(arguments[7]), .turns_left = atoll(arguments[6])};
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = (uint64_t)number};
    if (epoll_ctl(poll, EPOLL_CTL_ADD, redis->fd, &event) != 0)
      fail("can't watch a connection", strerror(errno));
  }
  load_script(callers[0].redis, ROTATE, rotate_sha);
  load_script(callers[0].redis, CONSUME, consume_sha);
  load_script(callers[0].redis, UNLOCK, unlock_sha);

  int64_t until_us = now_us() + atoll(arguments[5]) * 1000000;
  int64_t busy = 0;
  for (int64_t number = 0; number < callers_count; number++)
    busy += begin(&callers[number], number, until_us);
  while (busy > 0) {
    struct epoll_event events[64];
    int ready = epoll_wait(poll, events, 64, -1);
    if (ready < 0 && errno != EINTR)
      fail("can't wait for answers", strerror(errno));
    for (int place = 0; place < ready; place++) {
      int64_t number = (int64_t)events[place].data.u64;
      busy -= !take(&callers[number], number, until_us);
    }
  }
  if (fclose(log_file) != 0)
    fail(arguments[8], strerror(errno));
  return 0;
}

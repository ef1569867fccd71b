// Preloaded into a process, makes its clocks and timers run SLOWDOWN times slower.
//
// All processes that load one build of this library agree on the time. Their wall clock is correct
// at START_NS, in nanoseconds since 1970. libfaketime 0.9.10 can't replace this: it doesn't convert
// the deadline of a futex, so a timed wait in Rust would return at once.

#include <linux/futex.h>
#include <sys/epoll.h>
#include <sys/syscall.h>

#include <dlfcn.h>
#include <limits.h>
#include <stdarg.h>
#include <stdint.h>
#include <time.h>

enum { NS_PER_S = 1000000000, SYSCALL_ARGUMENTS = 6 };

// The C library's function that this file replaces.
#define REAL(name)                                                                                 \
  ({                                                                                               \
    static void *_Atomic function;                                                                 \
    if (!function)                                                                                 \
      function = dlsym(RTLD_NEXT, #name);                                                          \
    (typeof(&name))function;                                                                       \
  })

static struct timespec from_ns(int64_t ns) {
  return (struct timespec){ns / NS_PER_S, ns % NS_PER_S};
}

static int64_t to_ns(const struct timespec *time) {
  return time->tv_sec * NS_PER_S + time->tv_nsec;
}

// Converts a duration, or a deadline on the monotonic clock, to real time.
static struct timespec to_real(const struct timespec *slow) {
  if (slow->tv_sec >= INT64_MAX / NS_PER_S / SLOWDOWN)
    return from_ns(INT64_MAX);
  return from_ns(to_ns(slow) * SLOWDOWN);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int result = REAL(clock_gettime)(clock, now);
  int64_t origin = clock == CLOCK_REALTIME ? START_NS : 0;
  if (result == 0)
    *now = from_ns(origin + (to_ns(now) - origin) / SLOWDOWN);
  return result;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time,
                    struct timespec *remaining) {
  struct timespec real = to_real(time);
  int result = REAL(clock_nanosleep)(clock, flags, &real, &real);
  if (result != 0 && remaining)
    *remaining = from_ns(to_ns(&real) / SLOWDOWN);
  return result;
}

int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout_ms) {
  int real_ms = timeout_ms > INT_MAX / SLOWDOWN ? INT_MAX : timeout_ms * SLOWDOWN;
  return REAL(epoll_wait)(epoll, events, capacity, timeout_ms < 0 ? -1 : real_ms);
}

long syscall(long number, ...) {
  long args[SYSCALL_ARGUMENTS];
  va_list list;
  va_start(list, number);
  for (int index = 0; index < SYSCALL_ARGUMENTS; index++)
    args[index] = va_arg(list, long);
  va_end(list);

  struct timespec timeout;
  int operation = (int)args[1] & ~FUTEX_PRIVATE_FLAG;
  int is_wait = operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET;
  if (number == SYS_futex && is_wait && args[3]) {
    timeout = to_real((const struct timespec *)args[3]);
    args[3] = (long)&timeout;
  }
  return REAL(syscall)(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}

/* A preloaded library that holds one thread of a core. tests/server/stalls.rs builds it.
 *
 * When the file $STALL_FILE appears, the next thread that reaches the chosen place removes the file,
 * and stands still for $STALL_MS milliseconds. $STALL_HOW says where and how:
 *   timer    sleeps just after glommio has set its preemption timer
 *   sleep    core 1 sleeps
 *   compute  core 1 computes
 *   file     core 1 waits for a read, as on a filesystem that hangs
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define GLOMMIO_RING_ENTRIES 16

static int is_chosen(const char *how) {
	return !strcmp(getenv("STALL_HOW"), how) && !unlink(getenv("STALL_FILE"));
}

static long stall_us(void) { return 1000L * atoi(getenv("STALL_MS")); }

/* glommio makes three rings. The preemption timer is its last submission to the third one. */
static __thread long rings[3], found;

long syscall(long number, ...) {
	long words[6];
	va_list list;
	va_start(list, number);
	for (int at = 0; at < 6; at++) words[at] = va_arg(list, long);
	va_end(list);
	static long (*real)(long, ...);
	if (!real) real = dlsym(RTLD_NEXT, "syscall");
	long result = real(number, words[0], words[1], words[2], words[3], words[4], words[5]);
	int first = (int)words[0];
	if (number == SYS_io_uring_setup && first == GLOMMIO_RING_ENTRIES && result >= 0 && found < 3)
		rings[found++] = result;
	if (number == SYS_io_uring_enter && found == 3 && first == rings[2] && result > 0 && is_chosen("timer"))
		usleep(stall_us());
	return result;
}

static long now_us(void) {
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000000L + now.tv_nsec / 1000;
}

static void read_slowly(void) {
	int timer = timerfd_create(CLOCK_MONOTONIC, 0);
	struct itimerspec due = {.it_value.tv_sec = stall_us() / 1000000};
	long count;
	if (timerfd_settime(timer, 0, &due, NULL) || read(timer, &count, sizeof count) < 0) abort();
	close(timer);
}

int epoll_wait(int poller, struct epoll_event *events, int room, int timeout_ms) {
	char name[16] = "";
	prctl(PR_GET_NAME, name);
	if (!strcmp(name, "ringbolt-1")) {
		if (is_chosen("sleep")) usleep(stall_us());
		if (is_chosen("file")) read_slowly();
		if (is_chosen("compute"))
			for (long end = now_us() + stall_us(); now_us() < end;) continue;
	}
	return epoll_pwait(poller, events, room, timeout_ms, NULL);
}

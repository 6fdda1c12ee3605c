/* A preloaded library that holds one thread of a core. tests/server/stalls.rs builds it.
 *
 * When the file $STALL_FILE appears, the next thread that reaches the chosen place removes the file,
 * and stands still for $STALL_MS milliseconds. $STALL_HOW says where and how:
 *   timer    sleeps just after glommio has set its preemption timer
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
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

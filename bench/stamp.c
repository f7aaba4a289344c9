/* The container program for the `start` benchmark. It prints the time at which main() started, in nanoseconds of
   CLOCK_MONOTONIC, which all namespaces share. It is linked statically so that the dynamic loader is not measured. */
#include <stdio.h>
#include <time.h>

int main(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	printf("%lld\n", now.tv_sec * 1000000000LL + now.tv_nsec);
	return 0;
}

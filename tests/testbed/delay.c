// `delay DEVICE MICROSECONDS` creates a TUN device, and returns each of its packets to the kernel after that time.
//
// Many virtual machines lack netem. The device accepts unsegmented TCP packets without checksums, so the delay costs
// only two copies per 64 KiB. The process has real-time priority, because busy servers would otherwise lengthen the
// delay. It prints `ready` when the device exists.

#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#define SECOND INT64_C(1000000000)
// While all slots are in use, packets wait in the device's queue.
#define SLOTS 1024

static struct packet {
    int64_t due;
    ssize_t length;
    char bytes[65 * 1024];
} ring[SLOTS];

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

static int create_device(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);

    int device = open("/dev/net/tun", O_RDWR);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) || ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4))
        err(1, "cannot create the TUN device %s", name);
    return device;
}

static void relay(int device, int64_t delay) {
    uint64_t received = 0, sent = 0;
    for (;;) {
        struct packet *oldest = sent < received ? &ring[sent % SLOTS] : NULL;
        int64_t wait = oldest ? oldest->due - now() : SECOND;
        if (wait <= 0) {
            if (write(device, oldest->bytes, oldest->length) < 0) err(1, "cannot send a packet");
            // Reusing the first slots keeps them in the processor's cache.
            if (++sent == received) sent = received = 0;
            continue;
        }

        struct pollfd input = {.fd = device, .events = received - sent < SLOTS ? POLLIN : 0};
        struct timespec timeout = {.tv_sec = wait / SECOND, .tv_nsec = wait % SECOND};
        if (ppoll(&input, 1, &timeout, NULL) > 0) {
            struct packet *newest = &ring[received++ % SLOTS];
            newest->due = now() + delay;
            newest->length = read(device, newest->bytes, sizeof newest->bytes);
            if (newest->length < 0) err(1, "cannot receive a packet");
        }
    }
}

int main(int count, char **arguments) {
    if (count != 3) errx(2, "usage: delay DEVICE MICROSECONDS");
    int device = create_device(arguments[1]);
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1}))
        warn("running without real-time priority, so the delay grows under load");

    puts("ready");
    fflush(stdout);
    relay(device, atoll(arguments[2]) * 1000);
}

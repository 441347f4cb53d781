// Linux's side of `bench rt`: the loads, and the eight Thread-Metric tests with POSIX threads.
#define _GNU_SOURCE
#include <fcntl.h>
#include <mqueue.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define CHECK(condition) if (!(condition)) perror(#condition), exit(1)
#define REPEAT for (;; rounds[own]++)

static volatile unsigned long rounds[5], words[1024];
static sem_t resumed[5];
static void (*body)(long);

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void basic(long own) {
    REPEAT {
        unsigned long round = rounds[own];
        for (int at = 0; at < 1024; at++) words[at] = (words[at] + round) ^ words[at];
    }
}

static void cooperative(long own) { REPEAT sched_yield(); }

static void preemptive(long own) {
    REPEAT {
        if (own > 0) sem_wait(&resumed[own]);
        if (own < 4) sem_post(&resumed[own + 1]);
    }
}

// A process gets no interrupts; signals stand in for them.
static void handler(int number) { sem_post(&resumed[0]); }
static void interrupt(long own) { REPEAT raise(SIGUSR1), sem_wait(&resumed[0]); }
static void interrupt_preemption(long own) { REPEAT own ? sem_wait(&resumed[0]) : raise(SIGUSR1); }

static void message(long own) {
    char bytes[16] = {0};
    mqd_t queue = mq_open("/queue", O_CREAT | O_RDWR, 0600, &(struct mq_attr){.mq_maxmsg = 8, .mq_msgsize = 16});
    mq_unlink("/queue");
    REPEAT CHECK(mq_send(queue, bytes, 16, 0) == 0 && mq_receive(queue, bytes, 16, NULL) == 16);
}

static void synchronization(long own) { REPEAT sem_post(&resumed[0]), sem_wait(&resumed[0]); }

static void memory(long own) {
    REPEAT {
        void *volatile block = malloc(128);
        free(block);
    }
}

static const struct { void (*body)(long); int threads, priority_step, counted; } tests[] = {
    {basic, 1, 0, 1}, {cooperative, 5, 0, 5}, {preemptive, 5, 1, 5}, {interrupt, 1, 0, 1},
    {interrupt_preemption, 2, 1, 1}, {message, 1, 0, 1}, {synchronization, 1, 0, 1}, {memory, 1, 0, 1},
};

static void *play(void *own) {
    body((long)own);
    return NULL;
}

static void set_priority(pthread_t thread, int priority) {
    CHECK(pthread_setschedparam(thread, SCHED_FIFO, &(struct sched_param){priority}) == 0);
}

static void measure(int test, int milliseconds) {
    set_priority(pthread_self(), 99);
    signal(SIGUSR1, handler);
    body = tests[test].body;
    for (long own = 0; own < tests[test].threads; own++) {
        pthread_t thread;
        sem_init(&resumed[own], 0, 0);
        CHECK(pthread_create(&thread, NULL, play, (void *)own) == 0);
        set_priority(thread, 60 + own * tests[test].priority_step);
    }
    double begun = now(), sum = 0;
    usleep(milliseconds * 1000);
    for (int own = 0; own < tests[test].counted; own++) sum += rounds[own];
    printf("Rate: %.0f\n", sum / (now() - begun));
}

static void load_heap(void) {
    static void *volatile blocks[16];
    for (;;) {
        int at = rand() % 16, bytes = 16 << rand() % 13;
        free(blocks[at]);
        blocks[at] = memset(malloc(bytes), 1, bytes);
    }
}

static void load_disk(int reads_per_s) {
    static _Alignas(4096) char block[4096];
    int disk = open("/dev/vda", O_RDONLY | O_DIRECT);
    double begun = now();
    for (long count = 0;; count++) {
        CHECK(pread(disk, block, 4096, count % 4096 * 4096) == 4096);
        while (count > (now() - begun) * reads_per_s) usleep(1000);
    }
}

static void echo(void) {
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(7)};
    setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    CHECK(bind(listener, (void *)&address, sizeof address) == 0 && listen(listener, 4) == 0 && daemon(1, 1) == 0);
    for (;;) {
        char bytes[8192];
        int peer = accept(listener, NULL, NULL), count;
        while ((count = read(peer, bytes, sizeof bytes)) > 0) send(peer, bytes, count, MSG_NOSIGNAL);
        close(peer);
    }
}

int main(int count, char **word) {
    if (!strcmp(word[1], "test")) measure(atoi(word[2]), atoi(word[3]));
    if (!strcmp(word[1], "processor")) basic(0);
    if (!strcmp(word[1], "heap")) load_heap();
    if (!strcmp(word[1], "disk")) load_disk(atoi(word[2]));
    if (!strcmp(word[1], "echo")) echo();
}

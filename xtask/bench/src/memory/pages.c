// pages MIB SEED PAUSE_MS [spoil]: fills memory, then checks all pages against their checksums, again and again.
//
// Of 16 pages, two are zeros, one repeats a word, one is random and twelve are records of a log. Each round rewrites
// an eighth of them. With "spoil", all pages become incompressible after the first round.

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define WORDS 512
#define PIECE 64
// A prime, so that a round visits each page once, and not in their order.
#define STRIDE 7919

static uint64_t state;
static const union { char text[32]; uint64_t words[4]; } FIELDS[8] = {
    {"{\"method\":\"GET\",\"status\":200,"}, {"{\"method\":\"POST\",\"status\":201,"},
    {"\"path\":\"/shop/basket/items\","},     {"\"path\":\"/account/orders\","},
    {"\"agent\":\"Mozilla/5.0 (X11)\","},     {"\"agent\":\"curl/8.5.0\","},
    {"\"region\":\"eu-west-1\"}"},            {"\"region\":\"us-east-2\"}"},
};

static uint64_t random_word(void) {
    state ^= state << 13;
    state ^= state >> 7;
    return state ^= state << 17;
}

static uint64_t checksum(const uint64_t *page) {
    uint64_t sum = 0;
    for (int at = 0; at < WORDS; at++) sum = ((sum << 5 | sum >> 59) ^ page[at]) * 0x9e3779b97f4a7c15;
    return sum;
}

static uint64_t fill(uint64_t *page, unsigned kind) {
    uint64_t word = random_word();
    for (int at = 0; at < WORDS; at++) {
        if (kind < 3) page[at] = kind == 2 ? word : 0;
        else if (kind == 3) page[at] = random_word();
        else if (at % 18 >= 16) page[at] = word = random_word();
        else page[at] = FIELDS[at % 18 / 4 * 2 + (word >> at % 18 / 4 & 1)].words[at % 18 % 4];
    }
    return checksum(page);
}

static void say(const char *text, uint64_t number) {
    char digits[22], *first = digits + 21;
    for (*first = '\n'; *--first = '0' + number % 10, number /= 10;) {}
    char line[64];
    size_t length = strlen(text), rest = digits + 22 - first;
    memcpy(memcpy(line, text, length) + length, first, rest);
    if (write(1, line, length + rest) < 0) exit(3);
}

int main(int argc, char **argv) {
    uint64_t count = atoi(argv[1]) * 256, checked = 0;
    uint64_t **pages = malloc(count * sizeof *pages), *sums = malloc(count * sizeof *sums);
    state = 0x2545f4914f6cdd1d * (atoi(argv[2]) + 1);
    for (uint64_t index = 0; index < count; index++) {
        pages[index] = index % PIECE ? pages[index - 1] + WORDS : aligned_alloc(4096, PIECE * 4096);
        if (!pages[index]) return say("no memory for page ", index), 2;
        sums[index] = fill(pages[index], random_word() % 16);
    }
    for (;; usleep(atoi(argv[3]) * 1000)) {
        for (uint64_t step = 0; step < count; step++) {
            uint64_t index = step * STRIDE % count;
            if (checksum(pages[index]) != sums[index]) return say("damaged page ", index), 1;
            if (random_word() % 8 == 0) sums[index] = fill(pages[index], random_word() % 16);
            if (++checked % 256 == 0) say("checked ", checked);
        }
        // In RayOS the kernel does this copy, so the faults are its own.
        for (uint64_t index = 0; argc > 4 && index < count; index++) {
            sums[index] = index ? sums[0] : fill(pages[0], 3);
            memmove(pages[index], pages[0], 4096);
        }
    }
}

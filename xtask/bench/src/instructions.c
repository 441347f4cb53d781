// A TCG plugin for QEMU that counts the instructions of the first core.
//
// Its argument is count=PATH. The count is kept in the first eight bytes of that file.

#include <fcntl.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>

// Distributions do not ship qemu-plugin.h.
struct qemu_plugin_tb;
void qemu_plugin_register_vcpu_tb_trans_cb(uint64_t, void (*)(uint64_t, struct qemu_plugin_tb *));
void qemu_plugin_register_vcpu_tb_exec_cb(struct qemu_plugin_tb *, void (*)(unsigned, void *), int, void *);
size_t qemu_plugin_tb_n_insns(const struct qemu_plugin_tb *);
enum { NO_REGISTERS };

int qemu_plugin_version = API_VERSION;
static uint64_t *count;

static void on_executed(unsigned core, void *instructions) {
    if (core == 0)
        *count += (uintptr_t)instructions;
}

static void on_translated(uint64_t id, struct qemu_plugin_tb *block) {
    void *instructions = (void *)qemu_plugin_tb_n_insns(block);
    qemu_plugin_register_vcpu_tb_exec_cb(block, on_executed, NO_REGISTERS, instructions);
}

int qemu_plugin_install(uint64_t id, const void *info, int argc, char **argv) {
    int file = open(argv[0] + strlen("count="), O_RDWR);
    count = mmap(NULL, sizeof *count, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (count == MAP_FAILED)
        return -1;
    qemu_plugin_register_vcpu_tb_trans_cb(id, on_translated);
    return 0;
}

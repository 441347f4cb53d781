// Wasmtime's library with its own WASI. It also compiles for `wasmtime serve`, which is built without Cranelift.
//   embedder compile PROGRAM CODE
//   embedder run CODE ARGUMENT...
//   embedder serve CODE PORT       a new instance of a CGI module for each request, from the pooling allocator
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

// The package has the library without its headers.
typedef struct { size_t size; char *data; } bytes;
typedef struct { uint64_t words[8]; } item;
void *wasm_config_new(void), *wasm_engine_new_with_config(void *), *wasi_config_new(void);
void *wasmtime_pooling_allocation_config_new(void), wasmtime_pooling_allocation_strategy_set(void *, void *);
void wasmtime_pooling_allocation_config_total_memories_set(void *, uint32_t);
void wasmtime_pooling_allocation_config_total_tables_set(void *, uint32_t);
void wasmtime_pooling_allocation_config_total_stacks_set(void *, uint32_t);
void wasmtime_pooling_allocation_config_total_gc_heaps_set(void *, uint32_t);
void wasmtime_pooling_allocation_config_linear_memory_keep_resident_set(void *, size_t);
void wasmtime_pooling_allocation_config_table_keep_resident_set(void *, size_t);
void *wasmtime_module_new(void *, const char *, size_t, void **), *wasmtime_module_serialize(void *, bytes *);
void *wasmtime_component_new(void *, const char *, size_t, void **), *wasmtime_component_serialize(void *, bytes *);
void *wasmtime_module_deserialize_file(void *, const char *, void **);
void *wasmtime_linker_new(void *), *wasmtime_linker_define_wasi(void *);
void *wasmtime_linker_instantiate_pre(void *, void *, void **);
void *wasmtime_store_new(void *, void *, void *), *wasmtime_store_context(void *), wasmtime_store_delete(void *);
void *wasmtime_context_set_wasi(void *, void *), *wasmtime_instance_pre_instantiate(void *, void *, item *, void **);
bool wasmtime_instance_export_get(void *, item *, const char *, size_t, item *);
void *wasmtime_func_call(void *, void *, void *, size_t, void *, size_t, void **);
bool wasi_config_set_argv(void *, size_t, char **), wasi_config_set_env(void *, size_t, const char **, const char **);
void wasi_config_set_stdout_custom(void *, long (*)(void *, const char *, size_t), void *, void *);
void wasi_config_inherit_stdout(void *), wasmtime_error_message(void *, bytes *);

int serve(int port);

static void *engine, *prepared;
static char output[1024];

static void check(void *error) {
    if (!error) return;
    bytes message;
    wasmtime_error_message(error, &message);
    fprintf(stderr, "%.*s\n", (int)message.size, message.data);
    exit(1);
}

static void run(void *wasi) {
    void *store = wasmtime_store_new(engine, NULL, NULL), *context = wasmtime_store_context(store), *trap = NULL;
    item instance, entry;
    check(wasmtime_context_set_wasi(context, wasi));
    check(wasmtime_instance_pre_instantiate(prepared, context, &instance, &trap));
    if (trap || !wasmtime_instance_export_get(context, &instance, "_start", 6, &entry)) exit(1);
    // The first word of an export is its kind.
    check(wasmtime_func_call(context, &entry.words[1], NULL, 0, NULL, 0, &trap));
    if (trap) exit(1);
    wasmtime_store_delete(store);
}

static long collect(void *unused, const char *data, size_t size) {
    if (strlen(output) + size < sizeof output) strncat(output, data, size);
    return size;
}

const char *handle(const char *path) {
    void *wasi = wasi_config_new();
    wasi_config_set_env(wasi, 1, (const char *[]){"PATH_INFO"}, &path);
    wasi_config_set_stdout_custom(wasi, collect, NULL, NULL);
    output[0] = 0;
    run(wasi);
    return output;
}

static int compile(FILE *from, FILE *to) {
    static char text[1 << 20];
    void *program;
    bytes code;
    if (!from || !to) return 1;
    size_t size = fread(text, 1, sizeof text, from);
    bool is_component = text[6] == 1;
    check((is_component ? wasmtime_component_new : wasmtime_module_new)(engine, text, size, &program));
    check((is_component ? wasmtime_component_serialize : wasmtime_module_serialize)(program, &code));
    return fwrite(code.data, code.size, 1, to) != 1;
}

// Few slots start faster than the usual 1000, and memory that stays mapped is reset without page faults.
static void *pool(void) {
    void *pool = wasmtime_pooling_allocation_config_new();
    wasmtime_pooling_allocation_config_total_memories_set(pool, 2);
    wasmtime_pooling_allocation_config_total_tables_set(pool, 2);
    wasmtime_pooling_allocation_config_total_stacks_set(pool, 2);
    wasmtime_pooling_allocation_config_total_gc_heaps_set(pool, 2);
    wasmtime_pooling_allocation_config_linear_memory_keep_resident_set(pool, 1 << 20);
    wasmtime_pooling_allocation_config_table_keep_resident_set(pool, 1 << 16);
    return pool;
}

int main(int count, char **words) {
    if (count < 4) return 2;
    bool serves = !strcmp(words[1], "serve");
    void *config = wasm_config_new(), *module;
    if (serves) wasmtime_pooling_allocation_strategy_set(config, pool());
    engine = wasm_engine_new_with_config(config);
    if (!strcmp(words[1], "compile")) return compile(fopen(words[2], "r"), fopen(words[3], "w"));
    void *linker = wasmtime_linker_new(engine);
    check(wasmtime_module_deserialize_file(engine, words[2], &module));
    check(wasmtime_linker_define_wasi(linker));
    check(wasmtime_linker_instantiate_pre(linker, module, &prepared));
    if (serves) return serve(atoi(words[3]));
    void *wasi = wasi_config_new();
    wasi_config_set_argv(wasi, count - 2, words + 2);
    wasi_config_inherit_stdout(wasi);
    run(wasi);
    return 0;
}

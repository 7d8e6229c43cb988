/* A module with a data type: a growing series of integers. See docs/start/write-a-module.md. */

#include "redismodule.h"

#define ENCODING_VERSION 0

typedef struct {
    size_t count, capacity;
    long long *items;
} Samples;

static RedisModuleType *samples_type;

static void samples_push(Samples *samples, long long item) {
    if (samples->count == samples->capacity) {
        samples->capacity = samples->capacity * 2 + 4;
        samples->items = RedisModule_Realloc(samples->items, samples->capacity * sizeof item);
    }
    samples->items[samples->count++] = item;
}

static void samples_free(void *value) {
    Samples *samples = value;
    RedisModule_Free(samples->items);
    RedisModule_Free(samples);
}

static void samples_save(RedisModuleIO *io, void *value) {
    Samples *samples = value;
    RedisModule_SaveUnsigned(io, samples->count);
    for (size_t i = 0; i < samples->count; i++) RedisModule_SaveSigned(io, samples->items[i]);
}

/* The data may come from a client's RESTORE, so the count is not trusted. */
static void *samples_load(RedisModuleIO *io, int version) {
    if (version != ENCODING_VERSION) return NULL;
    Samples *samples = RedisModule_Calloc(1, sizeof *samples);
    uint64_t count = RedisModule_LoadUnsigned(io);
    while (samples->count < count && !RedisModule_IsIOError(io)) samples_push(samples, RedisModule_LoadSigned(io));
    if (count == 0 || RedisModule_IsIOError(io)) {
        samples_free(samples);
        return NULL;
    }
    return samples;
}

/* Only Redis calls this, for an AOF without an RDB preamble. */
static void samples_rewrite(RedisModuleIO *io, RedisModuleString *key, void *value) {
    Samples *samples = value;
    for (size_t i = 0; i < samples->count; i++) RedisModule_EmitAOF(io, "SAMPLES.ADD", "sl", key, samples->items[i]);
}

static int has_wrong_type(RedisModuleKey *key) {
    return RedisModule_KeyType(key) != REDISMODULE_KEYTYPE_EMPTY && RedisModule_ModuleTypeGetType(key) != samples_type;
}

/* SAMPLES.ADD key integer: returns the number of samples. */
static int add_command(RedisModuleCtx *ctx, RedisModuleString **argv, int argc) {
    RedisModule_AutoMemory(ctx);
    if (argc != 3) return RedisModule_WrongArity(ctx);
    long long item;
    if (RedisModule_StringToLongLong(argv[2], &item) != REDISMODULE_OK)
        return RedisModule_ReplyWithError(ctx, "ERR the sample is not an integer");
    RedisModuleKey *key = RedisModule_OpenKey(ctx, argv[1], REDISMODULE_READ | REDISMODULE_WRITE);
    if (has_wrong_type(key)) return RedisModule_ReplyWithError(ctx, REDISMODULE_ERRORMSG_WRONGTYPE);

    Samples *samples = RedisModule_ModuleTypeGetValue(key);
    if (samples == NULL) {
        samples = RedisModule_Calloc(1, sizeof *samples);
        RedisModule_ModuleTypeSetValue(key, samples_type, samples);
    }
    samples_push(samples, item);
    RedisModule_ReplicateVerbatim(ctx);
    return RedisModule_ReplyWithLongLong(ctx, samples->count);
}

/* SAMPLES.MEAN key: returns the mean, or null. */
static int mean_command(RedisModuleCtx *ctx, RedisModuleString **argv, int argc) {
    RedisModule_AutoMemory(ctx);
    if (argc != 2) return RedisModule_WrongArity(ctx);
    RedisModuleKey *key = RedisModule_OpenKey(ctx, argv[1], REDISMODULE_READ);
    if (has_wrong_type(key)) return RedisModule_ReplyWithError(ctx, REDISMODULE_ERRORMSG_WRONGTYPE);

    Samples *samples = RedisModule_ModuleTypeGetValue(key);
    if (samples == NULL) return RedisModule_ReplyWithNull(ctx);
    double sum = 0;
    for (size_t i = 0; i < samples->count; i++) sum += samples->items[i];
    return RedisModule_ReplyWithDouble(ctx, sum / samples->count);
}

int RedisModule_OnLoad(RedisModuleCtx *ctx, RedisModuleString **argv, int argc) {
    REDISMODULE_NOT_USED(argv);
    REDISMODULE_NOT_USED(argc);
    if (RedisModule_Init(ctx, "samples", 1, REDISMODULE_APIVER_1) != REDISMODULE_OK) return REDISMODULE_ERR;
    RedisModule_SetModuleOptions(ctx, REDISMODULE_OPTIONS_HANDLE_IO_ERRORS);

    RedisModuleTypeMethods methods = {
        .version = REDISMODULE_TYPE_METHOD_VERSION,
        .rdb_load = samples_load,
        .rdb_save = samples_save,
        .aof_rewrite = samples_rewrite,
        .free = samples_free,
    };
    samples_type = RedisModule_CreateDataType(ctx, "samples-t", ENCODING_VERSION, &methods);
    if (samples_type == NULL) return REDISMODULE_ERR;

    if (RedisModule_CreateCommand(ctx, "samples.add", add_command, "write deny-oom fast", 1, 1, 1) != REDISMODULE_OK)
        return REDISMODULE_ERR;
    return RedisModule_CreateCommand(ctx, "samples.mean", mean_command, "readonly", 1, 1, 1);
}

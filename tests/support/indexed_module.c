/* A module that keeps an index of its values by key, and guards everything with one mutex. */

#include <pthread.h>

#include "redismodule.h"

#define RM(name) RedisModule_##name
#define COMMAND(name) static int name(RedisModuleCtx *ctx, String **argv, int argc)
#define LOCKED(statements) \
    do { \
        pthread_mutex_lock(&mutex); \
        statements; \
        pthread_mutex_unlock(&mutex); \
    } while (0)

typedef RedisModuleString String;
typedef struct {
    String *name;
    long long count;
    char padding[PADDING];
} Counter;

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static RedisModuleType *type, *unsavable_type;
static RedisModuleDict *counters;

static Counter *create(String *name) {
    Counter *counter = RM(Calloc)(1, sizeof *counter);
    counter->name = name;
    RM(DictReplace)(counters, name, counter);
    return counter;
}

static void free_counter(void *value) {
    Counter *counter = value;
    LOCKED(RM(DictDel)(counters, counter->name, NULL));
    RM(FreeString)(NULL, counter->name);
    RM(Free)(counter);
}

static void save(RedisModuleIO *io, void *value) {
    Counter *counter = value;
    LOCKED(RM(SaveString)(io, counter->name); RM(SaveSigned)(io, counter->count));
}

static void save_with_missing_function(RedisModuleIO *io, void *value) { RM(SaveSigned)(io, RM(GetDbIdFromIO)(io)); }

static void *load(RedisModuleIO *io, int version) {
    Counter *counter;
    LOCKED(counter = create(RM(LoadString)(io)); counter->count = RM(LoadSigned)(io));
    return counter;
}

static long long increment(RedisModuleCtx *ctx, String *name, RedisModuleType *new_type) {
    RedisModuleKey *key = RM(OpenKey)(ctx, name, REDISMODULE_READ | REDISMODULE_WRITE);
    Counter *counter = RM(ModuleTypeGetValue)(key);
    if (!counter) RM(ModuleTypeSetValue)(key, new_type, counter = create(RM(CreateStringFromString)(NULL, name)));
    RM(CloseKey)(key);
    return ++counter->count;
}

/* I.INCR key [unsavable] */
COMMAND(incr) {
    LOCKED(RM(ReplyWithLongLong)(ctx, increment(ctx, argv[1], argc > 2 ? unsavable_type : type)));
    return REDISMODULE_OK;
}

/* I.BUMP key: changes the value without opening its key. */
COMMAND(bump) {
    Counter *counter = RM(DictGet)(counters, argv[1], NULL);
    RM(FreeCallReply)(RM(Call)(ctx, "INCR", "c", "bumps"));
    RM(ReplicateVerbatim)(ctx);
    return RM(ReplyWithLongLong)(ctx, ++counter->count);
}

/* I.GET key: the count according to the index. */
COMMAND(get) {
    Counter *counter = RM(DictGet)(counters, argv[1], NULL);
    return counter ? RM(ReplyWithLongLong)(ctx, counter->count) : RM(ReplyWithNull)(ctx);
}

/* I.PEEK key: opens a key that it has not declared. */
COMMAND(peek) {
    LOCKED(RM(CloseKey)(RM(OpenKey)(ctx, argv[1], REDISMODULE_READ)));
    return RM(ReplyWithNull)(ctx);
}

/* I.FAULT: uses the result of a missing function. */
COMMAND(fault) {
    LOCKED(RM(ReplyWithLongLong)(ctx, *(volatile char *)RM(GetMyClusterID)()));
    return REDISMODULE_OK;
}

static void info(RedisModuleInfoCtx *ctx, int is_crash_report) {
    LOCKED(RM(InfoAddSection)(ctx, ""); RM(InfoAddFieldLongLong)(ctx, "size", RM(DictSize)(counters)));
}

int RedisModule_OnLoad(RedisModuleCtx *ctx, String **argv, int argc) {
    if (RM(Init)(ctx, "indexed", 1, REDISMODULE_APIVER_1) != REDISMODULE_OK) return REDISMODULE_ERR;
    counters = RM(CreateDict)(NULL);
    RedisModuleTypeMethods methods = {.version = 1, .rdb_load = load, .rdb_save = save, .free = free_counter};
    type = RM(CreateDataType)(ctx, "indexed-1", 0, &methods);
    methods.rdb_save = save_with_missing_function;
    unsavable_type = RM(CreateDataType)(ctx, "indexed-2", 0, &methods);
    RM(RegisterInfoFunc)(ctx, info);
    RM(CreateCommand)(ctx, "i.incr", incr, "write", 1, 1, 1);
    RM(CreateCommand)(ctx, "i.bump", bump, "write", 1, 1, 1);
    RM(CreateCommand)(ctx, "i.get", get, "readonly", 1, 1, 1);
    RM(CreateCommand)(ctx, "i.peek", peek, "readonly", 0, 0, 0);
    return RM(CreateCommand)(ctx, "i.fault", fault, "readonly", 0, 0, 0);
}

/* A module that uses the API widely, and misuses it on request. With the argument "plain" it has no data types.
 * With THREADED, it keeps state per thread and has a lock, and so must always be called on the same thread. */

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "redismodule.h"

#define RM(name) RedisModule_##name
#define READ_WRITE (REDISMODULE_READ | REDISMODULE_WRITE)
#define UNPREFIXED (1 << 9)
#define COMMAND(name) static int name(RedisModuleCtx *ctx, String **argv, int argc)

typedef RedisModuleString String;

/* The SDK's header leaves these out. */
static void (*RM(SaveLongDouble))(RedisModuleIO *, long double);
static long double (*RM(LoadLongDouble))(RedisModuleIO *);
static int (*RM(ReplyWithLongDouble))(RedisModuleCtx *, long double);

static RedisModuleType *blob_type, *digested_type;
static long long live_values, calls, limit;

/* Aborts if two threads are in the module at once. */
static volatile int depth;
static int *volatile owner;

#ifdef THREADED
static _Thread_local int is_main_thread;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

__attribute__((constructor)) static void mark_thread(void) { is_main_thread = 1; }
#define LOCK() pthread_mutex_lock(&mutex)
#define UNLOCK() pthread_mutex_unlock(&mutex)
#else
static const int is_main_thread = 1;
#define LOCK()
#define UNLOCK()
#endif

static void enter(void) {
    if (!is_main_thread || (depth++ > 0 && owner != &errno)) abort();
    owner = &errno;
}

static const char *text(String *string) {
    if (!is_main_thread) abort();
    return RM(StringPtrLen)(string, NULL);
}

static long long number(String *string) { return atoll(text(string)); }

static void blob_save(RedisModuleIO *io, void *value) {
    enter();
    RM(SaveSigned)(io, -1);
    RM(SaveFloat)(io, 1.5);
    RM(SaveDouble)(io, 0.1);
    RM(SaveLongDouble)(io, 0.1L);
    RM(SaveString)(io, value);
    depth--;
}

static void *blob_load(RedisModuleIO *io, int version) {
    if (!is_main_thread) abort();
    if (version != 3 || RM(LoadSigned)(io) != -1 || RM(LoadFloat)(io) != 1.5 || RM(LoadDouble)(io) != 0.1 ||
        RM(LoadLongDouble)(io) != 0.1L)
        return NULL;
    String *value = RM(LoadString)(io);
    live_values++;
    return value;
}

static void blob_free(void *value) {
    enter();
    live_values--;
    RM(FreeString)(NULL, value);
    depth--;
}

static void blob_digest(RedisModuleDigest *digest, void *value) {
    RM(DigestAddStringBuffer)(digest, text(value), strlen(text(value)));
    RM(DigestEndSequence)(digest);
}

static void *blob_copy(String *from, String *to, const void *value) {
    live_values++;
    return RM(CreateStringFromString)(NULL, value);
}

/* P.APPEND key text [clock | silent | ttl | digested | read | unless key | call command… | rename destination] */
COMMAND(append) {
    RM(AutoMemory)(ctx);
    if (argc < 3) return RM(WrongArity)(ctx);
    const char *option = argc > 3 ? text(argv[3]) : "";
    RedisModuleType *type = strcmp(option, "digested") == 0 ? digested_type : blob_type;
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], strcmp(option, "read") == 0 ? REDISMODULE_READ : READ_WRITE);
    if (strcmp(option, "unless") == 0 && RM(KeyExists)(ctx, argv[4])) return RM(ReplyWithNull)(ctx);
    if (RM(KeyType)(key) != REDISMODULE_KEYTYPE_EMPTY && RM(ModuleTypeGetType)(key) != type)
        return RM(ReplyWithError)(ctx, REDISMODULE_ERRORMSG_WRONGTYPE);
    enter();
    String *value = RM(ModuleTypeGetValue)(key);
    if (value == NULL) {
        value = RM(CreateStringPrintf)(NULL, "%s", "");
        live_values++;
        RM(ModuleTypeSetValue)(key, type, value);
    }
    size_t len;
    String *tail = strcmp(option, "clock") == 0 ? RM(CreateStringFromLongLong)(ctx, RM(Microseconds)()) : argv[2];
    const char *bytes = RM(StringPtrLen)(tail, &len);
    RM(StringAppendBuffer)(NULL, value, bytes, len);
    RM(StringPtrLen)(value, &len);
    if (strcmp(option, "ttl") == 0) RM(SetExpire)(key, 1000000);
    depth--;
    if (strcmp(option, "rename") == 0) RM(Call)(ctx, "RENAME", "ss", argv[1], argv[4]);
    if (strcmp(option, "read") == 0) RM(Call)(ctx, "INCR", "c", "reads");
    if (strcmp(option, "call") == 0) RM(Call)(ctx, text(argv[4]), "v", argv + 5, (size_t)argc - 5);
    if (strcmp(option, "silent") != 0) RM(ReplicateVerbatim)(ctx);
    RM(NotifyKeyspaceEvent)(ctx, REDISMODULE_NOTIFY_MODULE, "p.append", argv[1]);
    return RM(ReplyWithLongLong)(ctx, len);
}

/* Opens the key for writing, as the examples of Redis do. */
COMMAND(get) {
    RM(AutoMemory)(ctx);
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], READ_WRITE);
    String *value = RM(ModuleTypeGetType)(key) ? RM(ModuleTypeGetValue)(key) : NULL;
    return value ? RM(ReplyWithString)(ctx, value) : RM(ReplyWithNull)(ctx);
}

/* P.INCR key…: declares only the first key. */
COMMAND(increment) {
    RM(AutoMemory)(ctx);
    long long value = 0;
    for (int i = 1; i < argc; i++) {
        size_t len;
        RedisModuleKey *key = RM(OpenKey)(ctx, argv[i], READ_WRITE);
        const char *digits = RM(StringDMA)(key, &len, REDISMODULE_READ);
        value = number(RM(CreateString)(ctx, digits, len)) + 1;
        RM(StringSet)(key, RM(CreateStringFromLongLong)(ctx, value));
    }
    RM(ReplicateVerbatim)(ctx);
    return RM(ReplyWithLongLong)(ctx, value);
}

/* P.FILL key length: resizes a string, and changes its ends through two mappings. */
COMMAND(fill) {
    size_t len;
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], READ_WRITE);
    int status = RM(StringTruncate)(key, number(argv[2]));
    if (status == REDISMODULE_OK) {
        char *bytes = RM(StringDMA)(key, &len, REDISMODULE_WRITE);
        bytes[len - 1] = '!';
        RedisModuleKey *again = RM(OpenKey)(ctx, argv[1], READ_WRITE);
        RM(StringDMA)(again, &len, REDISMODULE_WRITE)[0]++;
        RM(CloseKey)(again);
        bytes[0]++;
    }
    RM(CloseKey)(key);
    return RM(ReplyWithLongLong)(ctx, status);
}

/* P.TEXT key [command argument…]: the length of the key's string as C sees it, also after a command has run. */
COMMAND(text_length) {
    RM(AutoMemory)(ctx);
    size_t len;
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], REDISMODULE_READ);
    const char *first = RM(StringDMA)(key, &len, REDISMODULE_READ);
    if (argc > 2) RM(Call)(ctx, text(argv[2]), "v", argv + 3, (size_t)argc - 3);
    const char *second = RM(StringDMA)(key, &len, REDISMODULE_READ);
    RM(ReplyWithArray)(ctx, 3);
    RM(ReplyWithLongLong)(ctx, strlen(first));
    RM(ReplyWithLongLong)(ctx, strlen(second));
    return RM(ReplyWithStringBuffer)(ctx, first, 1);
}

COMMAND(key_type) {
    RM(AutoMemory)(ctx);
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], REDISMODULE_READ);
    RM(ReplyWithArray)(ctx, 2);
    RM(ReplyWithLongLong)(ctx, RM(KeyType)(key));
    return RM(ReplyWithLongLong)(ctx, RM(ValueLength)(key));
}

/* P.HAS function: whether the server offers it. */
COMMAND(has_function) {
    void *function = NULL;
    int status = RM(GetApi)(text(argv[1]), &function);
    return RM(ReplyWithLongLong)(ctx, (status == REDISMODULE_OK) + (function != NULL));
}

/* P.LOCKED how key: does something that may be refused, while it holds its lock. */
COMMAND(locked) {
    RM(AutoMemory)(ctx);
    const char *how = text(argv[1]);
    RedisModuleStreamID id;
    LOCK();
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[2], READ_WRITE);
    if (strcmp(how, "missing") == 0) RM(PublishMessage)(ctx, argv[1], argv[1]);
    if (strcmp(how, "loop") == 0)
        while (RM(StreamIteratorNextID)(key, &id, NULL) == REDISMODULE_OK) continue;
    if (strcmp(how, "event") == 0) RM(SubscribeToServerEvent)(ctx, RedisModuleEvent_FlushDB, NULL);
    if (strcmp(how, "dereference") == 0) RM(ReplyWithLongLong)(ctx, strlen(RM(GetMyClusterID)()));
    if (RM(ModuleTypeGetType)(key)) RM(StringAppendBuffer)(NULL, RM(ModuleTypeGetValue)(key), "!", 1);
    UNLOCK();
    return RM(ReplyWithLongLong)(ctx, 1);
}

/* P.HSET key flags field [value] */
COMMAND(hash_set) {
    RM(AutoMemory)(ctx);
    String *old = NULL;
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], READ_WRITE);
    RM(ReplyWithArray)(ctx, 4);
    RM(ReplyWithLongLong)(ctx, RM(HashGet)(key, REDISMODULE_HASH_CFIELDS, text(argv[3]), &old, NULL));
    old ? RM(ReplyWithString)(ctx, old) : RM(ReplyWithNull)(ctx);
    String *value = argc > 4 ? argv[4] : REDISMODULE_HASH_DELETE;
    RM(ReplyWithLongLong)(ctx, RM(HashSet)(key, number(argv[2]), argv[3], value, NULL));
    return RM(ReplyWithLongLong)(ctx, RM(ValueLength)(key));
}

/* P.CALL format command argument…: replies with the type and the result, or with errno. */
COMMAND(call) {
    RedisModuleCallReply *reply = RM(Call)(ctx, text(argv[2]), text(argv[1]), argv + 3, (size_t)argc - 3);
    if (reply == NULL) return RM(ReplyWithLongLong)(ctx, errno);
    RM(ReplyWithArray)(ctx, 3);
    RM(ReplyWithLongLong)(ctx, RM(CallReplyType)(reply));
    RM(ReplyWithLongLong)(ctx, RM(CallReplyLength)(reply));
    if (RM(ReplyWithCallReply)(ctx, reply) != REDISMODULE_OK) RM(ReplyWithNull)(ctx);
    RM(FreeCallReply)(reply);
    return REDISMODULE_OK;
}

COMMAND(replies) {
    RM(ReplyWithArray)(ctx, REDISMODULE_POSTPONED_LEN);
    RM(ReplyWithMap)(ctx, REDISMODULE_POSTPONED_LEN);
    RM(ReplyWithSimpleString)(ctx, "key");
    RM(ReplyWithSet)(ctx, 1);
    RM(ReplyWithDouble)(ctx, 2.5);
    RM(ReplySetMapLength)(ctx, 1);
    RM(ReplyWithBool)(ctx, 1);
    RM(ReplyWithNullArray)(ctx);
    RM(ReplyWithVerbatimString)(ctx, "text", 4);
    RM(ReplyWithBigNumber)(ctx, "123", 3);
    RM(ReplyWithLongDouble)(ctx, 10.25L);
    RM(ReplyWithErrorFormat)(ctx, "ERR %d\n%s", argc, RM(GetCurrentCommandName)(ctx));
    RM(ReplySetArrayLength)(ctx, 7);
    return REDISMODULE_OK;
}

COMMAND(last_key) {
    if (!RM(IsKeysPositionRequest)(ctx)) return RM(ReplyWithLongLong)(ctx, RM(KeyExists)(ctx, argv[argc - 1]));
    RM(KeyAtPos)(ctx, argc - 1);
    return REDISMODULE_OK;
}

COMMAND(count) {
    RM(ReplicateVerbatim)(ctx);
    return RM(ReplyWithLongLong)(ctx, ++calls);
}

COMMAND(misbehave) {
    const char *how = text(argv[1]);
    if (strcmp(how, "mute") == 0) return REDISMODULE_OK;
    if (strcmp(how, "twice") == 0) RM(ReplyWithLongLong)(ctx, 1);
    if (strcmp(how, "unsupported") == 0) RM(ReplyWithLongLong)(ctx, strlen(RM(GetMyClusterID)()));
    if (strcmp(how, "allocate") == 0) *(char *)RM(Alloc)(1ULL << 60) = 0;
    if (strcmp(how, "crash") == 0) *(volatile char *)(size_t)argc = 0;
    if (strcmp(how, "wait") == 0) {
        RM(Log)(ctx, "warning", "waiting for %s", text(argv[2]));
        while (access(text(argv[2]), F_OK) != 0) usleep(1000);
    }
    return RM(ReplyWithLongLong)(ctx, 2);
}

static long long get_limit(const char *name, void *data) { return limit; }

static int set_limit(const char *name, long long value, void *data, String **error) {
    limit = value;
    return REDISMODULE_OK;
}

static int apply_limit(RedisModuleCtx *ctx, void *data, String **error) {
    if (limit != 13) return REDISMODULE_OK;
    *error = RM(CreateString)(NULL, "unlucky", 7);
    return REDISMODULE_ERR;
}

static int is_fast;

static int get_fast(const char *name, void *data) { return is_fast; }

static int set_fast(const char *name, int value, void *data, String **error) {
    is_fast = value;
    return strcmp(name, "go-fast") == 0 ? REDISMODULE_OK : REDISMODULE_ERR;
}

static void info(RedisModuleInfoCtx *ctx, int for_crash) {
    RM(InfoAddSection)(ctx, "state");
    RM(InfoAddFieldLongLong)(ctx, "values", live_values);
    RM(InfoBeginDictField)(ctx, "more");
    RM(InfoAddFieldLongLong)(ctx, "calls", calls);
    RM(InfoAddFieldCString)(ctx, "name", "probe");
}

__attribute__((visibility("default"))) int RedisModule_OnLoad(RedisModuleCtx *ctx, String **argv, int argc) {
    if (RM(Init)(ctx, "probe", 7, REDISMODULE_APIVER_1) != REDISMODULE_OK) return REDISMODULE_ERR;
    REDISMODULE_GET_API(SaveLongDouble);
    REDISMODULE_GET_API(LoadLongDouble);
    REDISMODULE_GET_API(ReplyWithLongDouble);
    const char *variant = argc > 0 ? text(argv[0]) : "";
    if (strcmp(variant, "events") == 0) RM(SubscribeToKeyspaceEvents)(ctx, REDISMODULE_NOTIFY_ALL, NULL);
    if (strcmp(variant, "unsaved") == 0) RM(CreateDataType)(ctx, "probe-tmp", 0, &(RedisModuleTypeMethods){.version = 1});
    if (strcmp(variant, "named") == 0) return RM(CreateCommand)(ctx, text(argv[1]), count, "", 0, 0, 0);
    if (strcmp(variant, "plain") != 0) {
        RedisModuleTypeMethods methods = {.version = 3, .rdb_load = blob_load, .rdb_save = blob_save, .free = blob_free};
        methods.digest = blob_digest;
        digested_type = RM(CreateDataType)(ctx, "probe-dig", 3, &methods);
        methods.digest = NULL;
        methods.copy = blob_copy;
        blob_type = RM(CreateDataType)(ctx, "probeblob", 3, &methods);
    }
    RM(CreateCommand)(ctx, "p.append", append, "write deny-oom", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.keyless", append, "write", 0, 0, 0);
    RM(CreateCommand)(ctx, "p.get", get, "readonly fast", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.unflagged", get, "fast", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.text", text_length, "", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.type", key_type, "readonly", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.has", has_function, "readonly", 0, 0, 0);
    RM(CreateCommand)(ctx, "p.locked", locked, "write", 0, 0, 0);
    RM(CreateCommand)(ctx, "p.incr", increment, "write", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.fill", fill, "write", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.hset", hash_set, "write", 1, 1, 1);
    RM(CreateCommand)(ctx, "p.call", call, "", 0, 0, 0);
    RM(CreateCommand)(ctx, "p.last", last_key, "readonly getkeys-api", 0, 0, 0);
    RM(CreateCommand)(ctx, "p.count", count, "write", 0, 0, 0);
    RM(CreateCommand)(ctx, "p.misbehave", misbehave, "readonly", 0, 0, 0);
    RM(CreateCommand)(ctx, "p.show", NULL, "", 0, 0, 0);
    RM(CreateSubcommand)(RM(GetCommand)(ctx, "p.show"), "replies", replies, "readonly", 0, 0, 0);
    RM(AddACLCategory)(ctx, "probing");
    RM(SetCommandACLCategories)(RM(GetCommand)(ctx, "p.incr"), "probing");
    RM(RegisterInfoFunc)(ctx, info);
    RM(RegisterNumericConfig)(ctx, "limit", 5, REDISMODULE_CONFIG_MEMORY, 0, 4096, get_limit, set_limit, apply_limit, NULL);
    RM(RegisterBoolConfig)(ctx, "go-fast|hurry", 0, UNPREFIXED, get_fast, set_fast, NULL, NULL);
    return RM(LoadConfigs)(ctx);
}

/* A module that exposes the functions for dictionaries, sorted sets and timers. */

#include <stdlib.h>
#include <string.h>

#include "redismodule.h"

#define RM(name) RedisModule_##name
#define COMMAND(name) static int name(RedisModuleCtx *ctx, String **argv, int argc)

typedef RedisModuleString String;

static RedisModuleDict *dict;
static int is_sweeping;

static const char *text(String *string) { return RM(StringPtrLen)(string, NULL); }

static long long number(String *string) { return atoll(text(string)); }

static int reply_pair(RedisModuleCtx *ctx, long long first, long long second) {
    RM(ReplyWithArray)(ctx, 2);
    RM(ReplyWithLongLong)(ctx, first);
    return RM(ReplyWithLongLong)(ctx, second);
}

/* C.DICT set|replace|get|del key number */
COMMAND(change_dict) {
    if (is_sweeping) abort();
    size_t len;
    char *key = (char *)RM(StringPtrLen)(argv[2], &len);
    void *data = (void *)number(argv[3]);
    int status = -1;
    switch (text(argv[1])[0]) {
    case 's': status = RM(DictSet)(dict, argv[2], data); break;
    case 'r': status = RM(DictReplaceC)(dict, key, len, data); break;
    case 'g': data = RM(DictGetC)(dict, key, len, &status); break;
    default: status = RM(DictDel)(dict, argv[2], &data);
    }
    return reply_pair(ctx, status + 10 * RM(DictSize)(dict), (long long)data);
}

/* C.WALK operator key steps operator key: steps are n(ext), p(revious), c(ompare) and s(eek), with the last two. */
COMMAND(walk) {
    RM(AutoMemory)(ctx);
    RedisModuleDictIter *cursor = RM(DictIteratorStart)(dict, text(argv[1]), argv[2]);
    RM(ReplyWithArray)(ctx, strlen(text(argv[3])));
    for (const char *step = text(argv[3]); *step; step++) {
        void *data = NULL;
        size_t len;
        if (*step == 'c') RM(ReplyWithLongLong)(ctx, RM(DictCompare)(cursor, text(argv[4]), argv[5]));
        if (*step == 's') RM(ReplyWithLongLong)(ctx, RM(DictIteratorReseek)(cursor, text(argv[4]), argv[5]));
        if (*step == 'n') {
            String *key = RM(DictNext)(ctx, cursor, &data);
            RM(ReplyWithString)(ctx, RM(CreateStringPrintf)(ctx, "%s=%p", key ? text(key) : "end", data));
        }
        if (*step == 'p') {
            char *key = RM(DictPrevC)(cursor, &len, NULL);
            key ? RM(ReplyWithStringBuffer)(ctx, key, len) : RM(ReplyWithNull)(ctx);
        }
    }
    RM(DictIteratorStop)(cursor);
    return REDISMODULE_OK;
}

/* C.ZSET key add|incr|rem|score member score flags */
COMMAND(change_zset) {
    RM(AutoMemory)(ctx);
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], REDISMODULE_READ | REDISMODULE_WRITE);
    double score = strtod(text(argv[4]), NULL), result = -1;
    int flags = number(argv[5]), status;
    switch (text(argv[2])[0]) {
    case 'a': status = RM(ZsetAdd)(key, score, argv[3], &flags); break;
    case 'i': status = RM(ZsetIncrby)(key, score, argv[3], &flags, &result); break;
    case 'r': status = RM(ZsetRem)(key, argv[3], &flags); break;
    default: status = RM(ZsetScore)(key, argv[3], &result);
    }
    RM(ReplyWithArray)(ctx, 2);
    reply_pair(ctx, status, flags);
    return RM(ReplyWithDouble)(ctx, result);
}

/* C.RANGE key first|last min max steps: a bound is a score, or starts as in ZRANGE BYLEX. */
COMMAND(range) {
    RM(AutoMemory)(ctx);
    RedisModuleKey *key = RM(OpenKey)(ctx, argv[1], REDISMODULE_READ | REDISMODULE_WRITE);
    const char *min = text(argv[3]), *max = text(argv[4]);
    int is_first = text(argv[2])[0] == 'f', excludes_min = *min == '>', excludes_max = *max == '<', status;
    if (strchr("[(+-?", *min))
        status = (is_first ? RM(ZsetFirstInLexRange) : RM(ZsetLastInLexRange))(key, argv[3], argv[4]);
    else
        status = (is_first ? RM(ZsetFirstInScoreRange) : RM(ZsetLastInScoreRange))(
            key, atof(min + excludes_min), atof(max + excludes_max), excludes_min, excludes_max);
    if (status != REDISMODULE_OK) return RM(ReplyWithNull)(ctx);
    RM(ReplyWithArray)(ctx, strlen(text(argv[5])));
    for (const char *step = text(argv[5]); *step; step++) {
        double score = -1;
        int has_ended = RM(ZsetRangeEndReached)(key);
        String *member = RM(ZsetRangeCurrentElement)(key, &score);
        int has_moved = *step == 'n' ? RM(ZsetRangeNext)(key) : RM(ZsetRangePrev)(key);
        const char *name = member ? text(member) : "";
        RM(ReplyWithString)(ctx, RM(CreateStringPrintf)(ctx, "%d %s %g %d", has_ended, name, score, has_moved));
    }
    RM(ZsetRangeStop)(key);
    return REDISMODULE_OK;
}

/* Increments each key that the dictionary names, and starts again while the first is below `limit`. */
static void sweep(RedisModuleCtx *ctx, void *limit) {
    RM(AutoMemory)(ctx);
    long long count = 0;
    is_sweeping = 1;
    RedisModuleDictIter *cursor = RM(DictIteratorStartC)(dict, "^", NULL, 0);
    for (String *key; (key = RM(DictNext)(ctx, cursor, NULL));)
        count = RM(CallReplyInteger)(RM(Call)(ctx, "INCR", "!s", key));
    RM(DictIteratorStop)(cursor);
    is_sweeping = 0;
    if (count > 0 && count < (long long)limit) RM(CreateTimer)(ctx, 1, sweep, limit);
}

/* C.START milliseconds limit */
COMMAND(start_timer) {
    return RM(ReplyWithLongLong)(ctx, RM(CreateTimer)(ctx, number(argv[1]), sweep, (void *)number(argv[2])) != 0);
}

/* C.CANCEL milliseconds: starts a timer, and stops it twice. */
COMMAND(cancel_timer) {
    uint64_t remaining = 0;
    void *described = NULL, *stopped = NULL;
    RedisModuleTimerID id = RM(CreateTimer)(ctx, number(argv[1]), sweep, (void *)7);
    RM(ReplyWithArray)(ctx, 3);
    int status = RM(GetTimerInfo)(ctx, id, &remaining, &described);
    reply_pair(ctx, status, (remaining + 9999) / 10000 + (long long)described);
    status = RM(StopTimer)(ctx, id, &stopped);
    reply_pair(ctx, status, (long long)stopped);
    return reply_pair(ctx, RM(StopTimer)(ctx, id, NULL), RM(GetTimerInfo)(ctx, id, NULL, NULL));
}

int RedisModule_OnLoad(RedisModuleCtx *ctx, String **argv, int argc) {
    if (RM(Init)(ctx, "containers", 1, REDISMODULE_APIVER_1) != REDISMODULE_OK) return REDISMODULE_ERR;
    dict = RM(CreateDict)(NULL);
    if (argc > 0) {
        RM(DictSet)(dict, argv[0], NULL);
        RM(CreateTimer)(ctx, 0, sweep, NULL);
    }
    RM(CreateCommand)(ctx, "c.dict", change_dict, "readonly", 2, 2, 1);
    RM(CreateCommand)(ctx, "c.walk", walk, "readonly", 0, 0, 0);
    RM(CreateCommand)(ctx, "c.zset", change_zset, "write", 1, 1, 1);
    RM(CreateCommand)(ctx, "c.range", range, "readonly", 1, 1, 1);
    RM(CreateCommand)(ctx, "c.start", start_timer, "readonly", 0, 0, 0);
    return RM(CreateCommand)(ctx, "c.cancel", cancel_timer, "readonly", 0, 0, 0);
}

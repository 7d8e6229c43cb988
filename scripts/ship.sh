#!/bin/sh
# Builds target/slotward-shipped, the production binary that `make bench` measures, with link-time and profile-guided
# optimisation (LTO, PGO). An instrumented build first runs the training workload below, as a master with AOF and as its
# replica, as a standalone cache, under real applications and as a cluster. The second build uses that profile.
set -eu
cd "$(dirname "$0")/.."

folder=$PWD/target/ship
host=$(rustc -vV | sed -n 's/^host: //p')
binary=$folder/$host/release/slotward
port=${TRAINING_PORT:-7399}

build() {
    # --target keeps the flags from applying to build scripts and procedural macros.
    RUSTFLAGS="$1" cargo build --profile bench --locked -p slotward --target "$host" --target-dir "$folder"
}

serve() {
    at=$1
    shift
    mkdir -p "$folder/data-$at"
    "$binary" server --port "$at" --bind 127.0.0.1 --dir "$folder/data-$at" --loglevel warning "$@" &
    until redis-cli -p "$at" ping 2>/dev/null | grep -q PONG; do
        kill -0 $! || exit 1
        sleep 0.1
    done
}

end() {
    redis-cli -p "$1" shutdown nosave
    wait
}

load() {
    redis-benchmark -p "$port" -q -c 50 -r 100000 "$@" >/dev/null
}

# Prints a vector of 128 four-byte floats made of printable characters.
vector() {
    awk -v seed="$1" 'BEGIN { srand(seed); for (i = 0; i < 128; i++) printf "xx%c?", 97 + int(rand() * 26) }'
}

# Creates data for large bitmaps, JSON, time series, sketches and search. PGO optimises untrained code for size.
prepare() {
    {
        cat <<'COMMANDS'
JSON.SET document $ '{"name":"some","home":{"rooms":2}}'
SETBIT bits:one 8000000 1
SETBIT bits:other 8000000 1
BF.RESERVE bloom 0.01 100000
CF.RESERVE cuckoo 400000
CMS.INITBYDIM counts 2000 5
TOPK.RESERVE top 50 2000 7 0.9
TDIGEST.CREATE digest
FT.CREATE docs PREFIX 1 doc: SCHEMA body TEXT price NUMERIC shelf TAG
FT.CREATE vectors PREFIX 1 vector: SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 128 DISTANCE_METRIC L2
COMMANDS
        awk 'BEGIN { for (i = 0; i < 20000; i++) printf "TS.ADD even 17000%05d000 %.1f\n", i, 20 + rand() * 5 }'
        for number in $(seq 2000); do
            echo "HSET vector:$number v $(vector "$number")"
        done
    } | redis-cli -p "$port" >/dev/null
}

train() {
    serve "$port" --save '' --appendonly yes --io-threads 1
    serve $((port + 1)) --save '' --replicaof 127.0.0.1 "$port" --io-threads 1
    for depth in 1 16 64; do
        load -n 200000 -P "$depth" -t set,get,incr
    done
    load -n 200000 -P 16 -t ping,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin,mset
    load -n 20000 -P 16 -t lrange_100,lrange_300
    load -n 100000 -P 16 -3 GET key:__rand_int__
    prepare
    # The loops below need word splitting, but not globbing.
    set -f
    while read -r line; do
        # shellcheck disable=SC2086
        load -n 50000 -P 16 $line
    done <<'COMMANDS'
SET expiring:__rand_int__ value EX 1
SETNX key:__rand_int__ value
GETEX key:__rand_int__ EX 10000
APPEND text:__rand_int__ more
GETRANGE key:__rand_int__ 0 2
SETRANGE text:__rand_int__ 3 xyz
INCRBYFLOAT float:__rand_int__ 1.5
MGET key:__rand_int__ key:__rand_int__ key:__rand_int__
DEL key:__rand_int__
EXISTS key:__rand_int__
EXPIRE key:__rand_int__ 10000
TTL key:__rand_int__
TYPE key:__rand_int__
SETBIT bits:__rand_int__ 100 1
BITCOUNT bits:__rand_int__
HSET small:__rand_int__ name some age 42 city there
HGET small:__rand_int__ name
HMGET small:__rand_int__ name age
HGETALL small:__rand_int__
HINCRBY small:__rand_int__ age 1
HDEL small:__rand_int__ city
HSET large field:__rand_int__ value
HGET large field:__rand_int__
HEXPIRE small:__rand_int__ 1000 FIELDS 1 name
SADD set:__rand_int__ a b c 1
SADD large:set member:__rand_int__
SISMEMBER large:set member:__rand_int__
SMEMBERS set:__rand_int__
SINTER set:__rand_int__ set:__rand_int__
SREM large:set member:__rand_int__
SRANDMEMBER large:set 3
RPUSH queue:__rand_int__ one two
LPOP queue:__rand_int__
LRANGE queue:__rand_int__ 0 -1
LINDEX queue:__rand_int__ 0
ZADD board __rand_int__ member:__rand_int__
ZADD small:board:__rand_int__ 1 one 2 two 3 three
ZINCRBY board 5 member:__rand_int__
ZRANGE board 0 99
ZRANGE board 100 200 BYSCORE LIMIT 0 10 WITHSCORES
ZREVRANK board member:__rand_int__
ZSCORE board member:__rand_int__
ZREM board member:__rand_int__
ZREMRANGEBYRANK small:board:__rand_int__ 0 0
XADD events:__rand_int__ MAXLEN ~ 100 * kind click
XADD events * kind click number __rand_int__
XRANGE events - + COUNT 20
XREAD COUNT 10 STREAMS events 0
PFADD unique:__rand_int__ a b c
GEOADD places 13.36 38.11 place:__rand_int__
GEOPOS places place:__rand_int__
PUBLISH channel message
EVAL return(redis.call('GET',KEYS[1])) 1 key:__rand_int__
EVAL return(redis.call('INCRBY',KEYS[1],ARGV[1])) 1 counter:__rand_int__ 2
SCAN 0 COUNT 20
OBJECT ENCODING key:__rand_int__
CLIENT SETNAME somebody
JSON.SET json:__rand_int__ $ {"name":"some","age":42,"tags":["a","b"],"home":{"city":"there","rooms":2.5}}
JSON.GET json:__rand_int__
JSON.GET json:__rand_int__ $.home.city
JSON.NUMINCRBY document $.home.rooms 1
JSON.SET document $.name "other"
TS.ADD series:__rand_int__ * 21.5 ON_DUPLICATE LAST
TS.ADD readings 1__rand_int__ 21.__rand_int__ ON_DUPLICATE LAST
TS.GET readings
BF.ADD bloom item:__rand_int__
BF.EXISTS bloom other:__rand_int__
CF.ADD cuckoo item:__rand_int__
CF.EXISTS cuckoo other:__rand_int__
CMS.INCRBY counts item:__rand_int__ 1
TOPK.ADD top item:__rand_int__
TDIGEST.ADD digest 1.__rand_int__
HSET doc:__rand_int__ body words,of,a,text,number,__rand_int__ price __rand_int__ shelf novels
COMMANDS
    redis-cli -p "$port" FT.CREATE later PREFIX 1 doc: SCHEMA body TEXT price NUMERIC shelf TAG >/dev/null
    while read -r line; do
        # shellcheck disable=SC2086
        load -n 100 -c 1 $line
    done <<'QUERIES'
BITOP AND bits:both bits:one bits:other
BITOP OR bits:both bits:one bits:other
BITOP XOR bits:both bits:one bits:other
BITOP NOT bits:both bits:one
BITCOUNT bits:one
BITPOS bits:one 1
TS.RANGE even - +
TS.RANGE even - + AGGREGATION avg 60000
FT.SEARCH docs words
FT.SEARCH docs words|text|number HIGHLIGHT SUMMARIZE
FT.SEARCH docs "words,text" SCORER TFIDF
FT.SEARCH docs %000000012345%
FT.SEARCH docs *2345*
FT.SEARCH docs @price:[0,30000] SORTBY price
FT.SEARCH docs @shelf:{novels} RETURN 1 price
FT.AGGREGATE docs * GROUPBY 1 @shelf REDUCE COUNT 0 REDUCE AVG 1 @price
QUERIES
    # shellcheck disable=SC2016
    load -n 5000 FT.SEARCH vectors '*=>[KNN 10 @v $q]' PARAMS 2 q "$(vector 0)" DIALECT 2
    # Index the same bytes as every element type, because each has its own distance functions.
    for kind in FLOAT32:128 FLOAT64:64 FLOAT16:256 BFLOAT16:256 INT8:512 UINT8:512; do
        for metric in L2 COSINE; do
            redis-cli -p "$port" FT.CREATE flat PREFIX 1 vector: SCHEMA v VECTOR FLAT 6 TYPE "${kind%:*}" \
                DIM "${kind#*:}" DISTANCE_METRIC "$metric" >/dev/null
            # shellcheck disable=SC2016
            load -n 100 -c 1 FT.SEARCH flat '*=>[KNN 10 @v $q]' PARAMS 2 q "$(vector 0)" DIALECT 2
            redis-cli -p "$port" FT.DROPINDEX flat >/dev/null
        done
    done
    set +f
    redis-cli -p "$port" bgsave >/dev/null
    redis-cli -p "$port" bgrewriteaof >/dev/null
    redis-cli -p "$port" wait 1 10000 >/dev/null
    until redis-cli -p "$port" info persistence | grep -q aof_rewrite_in_progress:0; do sleep 0.2; done
    redis-cli -p $((port + 1)) shutdown nosave
    end "$port"
    # Restart to train AOF loading.
    serve "$port" --save '' --appendonly yes
    end "$port"
}

call() {
    redis-cli -e -p "$port" "$@" >/dev/null
}

# redis-benchmark repeats a single command, so transactions go through redis-cli.
train_transactions() {
    awk -v count=30000 '
        function send(line,    words, size, i) {
            size = split(line, words)
            printf "*%d\r\n", size
            for (i = 1; i <= size; i++) printf "$%d\r\n%s\r\n", length(words[i]), words[i]
        }
        BEGIN {
            for (n = 0; n < count; n++) {
                id = n % 1000
                send("WATCH stock:" id); send("GET stock:" id); send("MULTI"); send("SET stock:" id " " n); send("EXEC")
                send("MULTI"); send("INCR visits:" id); send("EXPIRE visits:" id " 60")
                send("LPUSH log:" id " home"); send("LTRIM log:" id " 0 9"); send("EXEC")
            }
        }' | call --pipe
}

train_publish() {
    for _ in $(seq 20); do
        # Subscribers exit when the server shuts down.
        call subscribe news 2>/dev/null &
    done
    until redis-cli -p "$port" pubsub numsub news | grep -qx 20; do
        call ping
        sleep 0.1
    done
    load -n 5000 -c 1 PUBLISH news message:__rand_int__
    load -n 20000 -c 1 -P 16 PUBLISH news message:__rand_int__
}

train_large_values() {
    load -n 100000 -P 16 -r 2000 -d 1000 -t set,get
    load -n 5000 -c 4 -r 100 -d 100000 -t set,get
    load -n 500 -c 4 -r 20 -d 1000000 -t set,get
    call flushall sync
}

train_connections() {
    load -n 5000 -c 4 -k 0 -t get
    set -- -p $((port + 1)) --tls --cacert "$certificate"
    load "$@" -n 500 -c 4 -k 0 -t get
    load "$@" -n 20000 -t set,get
    load "$@" -n 50000 -P 16 -r 2000 -d 1000 -t set,get
}

train_defrag() {
    load -n 300000 -P 16 -d 100 -t set
    load -n 100000 -P 16 HSET small:__rand_int__ name some age 42
    # Deletes about nine keys in ten.
    load -n 230000 -P 16 DEL key:__rand_int__ small:__rand_int__
    call config set active-defrag-ignore-bytes 1mb activedefrag yes
    load -n 100000 -t get
    sleep 3
    call config set activedefrag no
}

train_eviction() {
    call config set maxmemory 32mb maxmemory-policy allkeys-lru
    load -n 500000 -P 16 -r 100000000 -d 100 -t set
    load -n 200000 -P 16 -r 100000000 SET page:__rand_int__ "$(vector 0)" EX 3600
    call config set maxmemory-policy allkeys-lfu
    load -n 100000 -P 16 -d 2000 -t set,get
}

# Trains a node without AOF or replicas. TLS uses the port that the replica had.
train_cache() {
    certificate=$folder/data-tls/server.crt
    key=$folder/data-tls/server.key
    rm -rf "$folder/data-$port"
    mkdir -p "$folder/data-tls"
    openssl genrsa -out "$key" 2048
    openssl req -x509 -key "$key" -subj /CN=localhost -days 1 -out "$certificate"
    serve "$port" --save '' --io-threads 1 --activedefrag no --tls-port $((port + 1)) --tls-auth-clients no \
        --tls-cert-file "$certificate" --tls-key-file "$key" --tls-ca-cert-file "$certificate"
    train_connections
    train_large_values
    train_transactions
    train_defrag
    load -n 2000 -c 1 SCAN 0 MATCH 'key:00000001234*' COUNT 1000
    load -n 5000 -c 1 INFO
    train_publish
    train_eviction
    end "$port"
}

# Trains a master with 12 workers and its replica, both with an AOF.
train_applications() {
    if [ ! -e target/applications/installed ]; then
        echo "ship: training without BullMQ, Celery and Django; scripts/install.sh applications installs them" >&2
        return
    fi
    rm -rf "$folder"/data-*
    serve "$port" --save '' --appendonly yes --io-threads 12
    serve $((port + 1)) --save '' --appendonly yes --replicaof 127.0.0.1 "$port" --io-threads 1
    bench/applications/run bullmq "$port" 20000
    bench/applications/run celery "$port" 2000
    bench/applications/run django "$port" 10000
    redis-cli -p $((port + 1)) shutdown nosave
    end "$port"
}

# Trains six nodes and three sentinels, under load and idle.
train_cluster() {
    "$binary" cluster up --dir "$folder/data-cluster" --port "$port" --node-option 'save ""' \
        --node-option 'io-threads 1' >/dev/null
    load --cluster -n 200000 -d 100 -t set,get
    load --cluster -n 500000 -d 100 -P 16 -t set,get
    sleep 20
}

profdata=$(rustc --print target-libdir)/../bin/llvm-profdata
rm -rf "$folder/profiles" "$folder"/data-*
build "-Cprofile-generate=$folder/profiles"
trap 'redis-cli -p "$port" shutdown nosave; redis-cli -p $((port + 1)) shutdown nosave' EXIT
train
train_cache
train_applications
trap '"$binary" cluster down --dir "$folder/data-cluster"' EXIT
train_cluster
trap - EXIT
"$binary" cluster down --dir "$folder/data-cluster" >/dev/null
"$profdata" merge -o "$folder/merged.profdata" "$folder/profiles"
rm -rf "$folder/profiles" "$folder"/data-*
# For packages, LINK_FLAGS comes from scripts/old-libc.sh.
build "-Cprofile-use=$folder/merged.profdata ${LINK_FLAGS:-}"
cp "$binary" target/slotward-shipped

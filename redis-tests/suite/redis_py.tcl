# redis-py and valkey-py with the server: client-side caching, fields that expire and pub/sub, in
# both protocols. The checks are in redis-tests/programs/redis_py.py. The libraries come from the
# package index. Their versions are in redis_py.txt.

set packages [python_packages redis_py]

# Runs one check. If it fails, its output is the reason.
proc check {packages name protocol port} {
    set program [file dirname $::here]/programs/redis_py.py
    set command [list env PYTHONPATH=$packages PYTHONDONTWRITEBYTECODE=1 \
        timeout 60 python3 $program $name $protocol $port]
    if {[catch {exec {*}$command < /dev/null 2>@1} output]} { fail $output }
}

with_server {} {
    # redis-py caches only with RESP3.
    foreach name {cache cache_own_writes cache_threads field_expiry} {
        test "redis-py, RESP3: $name" { check $packages $name 3 [srv port] }
    }
    foreach name {valkey_cache valkey_field_expiry} {
        test "valkey-py, RESP3: $name" { check $packages $name 3 [srv port] }
    }
    foreach protocol {2 3} {
        foreach name {redirection messages many_messages threads_and_handlers keyspace_events
            asyncio_messages monitor} {
            test "redis-py, RESP$protocol: $name" { check $packages $name $protocol [srv port] }
        }
    }
}

# Valkey replicates CLUSTER SETSLOT, and waits for its replicas, which the follower must not delay.
test "a live migration from Valkey continues through a reshard, and refuses unsafe steps" ours {
    set program [file dirname $::here]/programs/change_feed/live_migration.py
    set command [list env PYTHONPATH=$packages PYTHONDONTWRITEBYTECODE=1 python3 $program \
        --server $::binary --source [peer_program valkey] --scale 0.02 --only reshard \
        --only fence --only counted --only indexes]
    if {[catch {exec {*}$command < /dev/null 2>@1} output]} { fail $output }
}

with_cluster 3 {} {
    foreach protocol {2 3} {
        foreach name {sharded_messages cluster_messages} {
            test "redis-py, RESP$protocol: $name" { check $packages $name $protocol [[node 0] port] }
        }
    }
    test "redis-py, RESP3: cluster_cache" { check $packages cluster_cache 3 [[node 0] port] }
}

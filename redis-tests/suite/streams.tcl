# The newer stream commands in replication between our server and Redis 8 or Valkey 9.

proc follow {primary replica} {
    $primary CONFIG SET repl-diskless-sync-delay 0
    $replica REPLICAOF 127.0.0.1 [$primary port]
    wait_for "the link" {[info_field replication master_link_status $replica] eq "up"}
}

# Returns the stream without the fields that each server has for itself.
proc shared_state {server key} {
    set info [dict remove [$server XINFO STREAM $key FULL COUNT 0] radix-tree-keys radix-tree-nodes]
    return [regsub -all {(seen|active)-time -?\d+} $info {}]
}

proc assert_same_streams {primary replica keys} {
    assert_equal 1 [$primary WAIT 1 20000]
    foreach key $keys {
        assert_equal [shared_state $primary $key] [shared_state $replica $key]
    }
    assert_equal 0 [info_field stats unexpected_error_replies $replica]
}

# Uses the commands that are logged as those of Redis 7.2.
proc consume {server key} {
    foreach ms {1 2 3 4 5 6 7 8} { $server XADD $key $ms field value }
    $server XGROUP CREATE $key group 0
    $server XREADGROUP GROUP group anna COUNT 3 STREAMS $key >
    $server XREADGROUP GROUP group bob COUNT 6 CLAIM 0 STREAMS $key >
    $server XACKDEL $key group ACKED IDS 1 1
    $server XDELEX $key DELREF IDS 1 2
    $server XTRIM $key MINID 4 DELREF
}

proc produce_and_release {server key} {
    consume $server $key
    $server XNACK $key group FATAL IDS 2 6 4
    $server XCFGSET $key IDMP-DURATION 3600
    foreach attempt {1 2} {
        $server XADD $key IDMP shop order * item tea
        $server XADD $key IDMPAUTO shop * item milk
    }
}

foreach {first second} {ours redis redis ours} {
    test "a replica of $first has the streams of its primary, and knows their messages" {
        set primary [start_peer $first]
        set replica [start_peer $second]
        produce_and_release $primary synced
        follow $primary $replica
        produce_and_release $primary logged
        assert_same_streams $primary $replica {synced logged}
        $replica REPLICAOF NO ONE
        foreach key {synced logged} {
            foreach call {{IDMP shop order * item tea} {IDMPAUTO shop * item milk}} {
                assert_equal [$primary XADD $key {*}$call] [$replica XADD $key {*}$call]
            }
        }
    }
}

test "a replica with Valkey follows deletions and claims, and keeps entries-read" {
    set primary [start_peer ours]
    set replica [start_peer valkey]
    follow $primary $replica
    consume $primary logged
    assert_same_streams $primary $replica logged
    assert_equal 6 [dict get [lindex [$replica XINFO GROUPS logged] 0] entries-read]
}

# Data moves in from Redis 8 and Valkey 9 by every way, and back. Each way must end with the same
# keys, expiries, expiries of fields and consumer groups. The shell commands are those of the
# guide's chapter "Migrating from Redis". Only the ports, the path of the binary and the family are
# replaced.

set ::moving_data [file dirname $::here]/../tests/data/moving
set ::moving_expected [lsort [split [string trim [read_file $::moving_data/expected.txt]] \n]]

# Runs the commands of before.txt or after.txt. They create and change values of all types.
proc feed {server name} {
    assert_no_match *ERR* [exec redis-cli -c -p [$server port] < $::moving_data/$name.txt]
}

# Checks that these primaries together have the data of both files.
proc assert_all_data {args} {
    set lines {}
    foreach server $args {
        lappend lines {*}[$server EVAL [read_file $::moving_data/describe.lua] 0]
    }
    foreach expected $::moving_expected line [lsort $lines] { assert_equal $expected $line }
}

proc wait_for_copy {primary replica} {
    wait_for "the replica to have all changes" {
        [info_field replication master_link_status $replica] eq "up"
        && [info_field replication master_repl_offset $replica]
            == [info_field replication master_repl_offset $primary]
    }
}

proc rewrite_now {server} {
    $server BGREWRITEAOF
    wait_for "the rewrite" {[info_field persistence aof_rewrite_in_progress $server] == 0}
}

# A directory for the commands of the guide, and the node that these commands start in it.
oo::class create MovingGuide {
    variable dir port names client

    constructor {peer old} {
        lassign [list [new_dir] [free_node_port] ""] dir port client
        file link -symbolic $dir/old [$old dir]
        set names [list target/release/redis-rust $::binary 6379 [$old port] 7000 [$old port] \
            6380 $port 7100 $port "rdb-family valkey" "rdb-family $peer"]
        lappend ::clients [self]
    }

    destructor {
        catch {$client destroy}
        catch {exec kill [string trim [read_file $dir/job.pid]]}
        catch {exec redis-cli -p $port SHUTDOWN NOSAVE NOW 2>@1}
    }

    method run {block} {
        set blocks {check file replica failover cluster follow cutover failback file_back}
        set commands [lindex [guide_commands migrating-from-redis] [lsearch $blocks $block]]
        set run {cd "$1" && set -e && trap 'jobs -p >> job.pid' EXIT && eval "$2"}
        return [exec timeout 60 bash -c $run bash $dir [string map $names $commands] 2>@1]
    }

    method port {} { return $port }
    method address {} { return 127.0.0.1:$port }
    method id {} { return [my CLUSTER MYID] }

    method unknown {args} {
        if {$client eq ""} {
            wait_for "the node to start" {![catch {Client new $port} client]}
            wait_for "the node to load" {![catch {$client PING}]}
        }
        return [$client {*}$args]
    }
}

set quick {repl-diskless-sync-delay 0}

foreach peer {redis valkey} {
    test "guide: from a file of $peer, and back" ours {
        set old [start_peer $peer]
        feed $old before
        feed $old after
        set new [MovingGuide new $peer $old]
        assert_match "*RDB looks OK*" [$new run check]
        $new run file
        assert_all_data $new
        file delete [$old dir]/dump.rdb
        $new run file_back
        $old kill
        $old start
        assert_all_data $old
    }

    test "the append-only file of $peer is continued, and goes back" ours {
        foreach preamble {yes no} {
            set directives [list appendonly yes aof-use-rdb-preamble $preamble]
            set old [start_peer $peer $directives]
            feed $old before
            rewrite_now $old
            $old kill
            set new [start_peer ours [concat $directives [list dir [$old dir] rdb-family $peer]]]
            feed $new after
            foreach step {continued rewritten} {
                assert_all_data $new
                $new kill
                $old start
                assert_all_data $old
                $old kill
                $new start
                rewrite_now $new
            }
        }
    }

    test "guide: as a replica of $peer, and back" ours {
        set old [start_peer $peer $quick]
        feed $old before
        set new [MovingGuide new $peer $old]
        $new run replica
        feed $old after
        $new run failover
        assert_all_data $new
        $new FLUSHALL
        $new FUNCTION FLUSH
        feed $new before
        feed $new after
        $new run failback
        assert_all_data $old
        assert_equal {1 0} [lmap server [list $old $new] { info_field stats sync_full $server }]
    }

    test "guide: a live migration from $peer" ours {
        set old [start_peer $peer $quick]
        feed $old before
        set new [MovingGuide new $peer $old]
        $new run follow
        feed $old after
        assert_match "*the same number in each database*Promoted*" [$new run cutover]
        assert_all_data $new
        assert_match "*NOREPLICAS*" [exec redis-cli -p [$old port] SET late 1]
        assert_equal 1 [info_field stats sync_full $old]
    }

    test "keys migrate from $peer and back, while $peer is a replica, too" ours {
        lassign [list [start_peer $peer] [start_peer ours $quick]] old new
        set copy [start_peer $peer [list replicaof "127.0.0.1 [$new port]"]]
        wait_for_copy $new $copy
        feed $old before
        feed $old after
        assert_equal OK [$old MIGRATE 127.0.0.1 [$new port] "" 0 5000 KEYS {*}[$old KEYS *]]
        wait_for_copy $new $copy
        # MIGRATE sends the time that a key has left, so the expiry is later by the time on the way.
        set expiries {expiring 4102444800000 number 4102444800005 fields:small 4102444900000
            {{fields:small}copy} 4102444900000}
        set late [start_peer $peer [list replicaof "127.0.0.1 [$new port]"]]
        dict for {key at} $expiries {
            assert_range -1 5000 [expr {[$new PEXPIRETIME $key] - $at}]
            $new PEXPIREAT $key $at
        }
        foreach replica [list $copy $late] {
            wait_for_copy $new $replica
            assert_all_data $replica
        }
        assert_equal OK [$new MIGRATE 127.0.0.1 [$old port] "" 0 5000 KEYS {*}[$new KEYS *]]
        dict for {key at} $expiries { assert_equal 1 [$old PEXPIREAT $key $at] }
        assert_all_data $old
        assert_equal 0 [$new DBSIZE]
    }

    test "guide: a cluster of $peer, node by node, with resharding and back" ours {
        with_nodes 0 {} {
            foreach index {0 1} { add_node $quick [peer_program $peer] }
            form_cluster
            lassign $::nodes old other
            feed $old before
            set new [MovingGuide new $peer $old]
            $new run cluster
            wait_for "all nodes to agree" {[cluster_agrees [list $old $other $new]]}
            feed $new after
            assert_all_data $new $other
            # These slots have a hash with fields that expire, and a stream with groups.
            $new CONFIG SET min-replicas-to-ack 1
            foreach key {fields:table stream} {
                set ends [list $new $other]
                if {[catch {$new TYPE $key}]} { set ends [lreverse $ends] }
                foreach {from to} [concat $ends [lreverse $ends]] {
                    set slot [key_slot $key]
                    assert_equal OK [$to CLUSTER SETSLOT $slot IMPORTING [$from id]]
                    assert_equal OK [$from CLUSTER SETSLOT $slot MIGRATING [$to id]]
                    assert_equal OK [$from MIGRATE 127.0.0.1 [$to port] $key 0 5000]
                    foreach node [list $to $from] { $node CLUSTER SETSLOT $slot NODE [$to id] }
                    wait_for "all nodes to agree" {[cluster_agrees [list $old $other $new]]}
                    assert_all_data $new $other
                }
            }
            wait_for_copy $new $old
            $old CLUSTER FAILOVER
            wait_for "the old node to take over" {[lindex [$old ROLE] 0] eq "master"} 10000
            assert_all_data $old $other
        }
    }
}

test "an array of redis moves in, grows, and moves back" ours {
    lassign [list [start_peer redis $quick] [start_peer ours]] old new
    $old ARRING recent 3 first 1 2.5 text
    $new REPLICAOF 127.0.0.1 [$old port]
    wait_for_copy $old $new
    $old ARRING recent 5 later
    wait_for_copy $old $new
    assert_equal {1 2.5 text later} [$new ARLASTITEMS recent 9]

    $new REPLICAOF NO ONE
    $new ARRING recent 5 ours last
    $old REPLICAOF 127.0.0.1 [$new port]
    wait_for_copy $new $old
    assert_equal {2.5 text later ours last} [$old ARLASTITEMS recent 9]
}

test "a vector set of redis moves in, grows, and moves back" ours {
    lassign [list [start_peer redis $quick] [start_peer ours]] old new
    set add {{server first} {
        for {set n $first} {$n < $first + 100} {incr n} {
            $server VADD points REDUCE 3 VALUES 4 [expr {sin($n)}] [expr {cos(3 * $n)}] 0.$n -1 $n M 4
        }
    }}
    apply $add $old 0
    $new REPLICAOF 127.0.0.1 [$old port]
    wait_for_copy $old $new
    apply $add $old 100
    wait_for_copy $old $new
    $new REPLICAOF NO ONE
    foreach server [list $old $new] { apply $add $server 200 }
    $new RENAME points back
    $new MIGRATE 127.0.0.1 [$old port] back 0 5000
    for {set n 0} {$n < 300} {incr n} { assert_equal [$old VEMB points $n] [$old VEMB back $n] }
}

# Atomic slot migration between processes: the commands of the guide, and Valkey 9 at either end.

set ::migration_data [file dirname $::here]/../tests/data/moving

# Moves the slots of a primary, and waits until all nodes know their new owner. The first and the
# last slot stay, so that no shard dissolves.
proc migrate_all {from to} {
    set ranges {}
    foreach range [$from CLUSTER SLOTS] {
        lassign $range first last owner
        if {[lindex $owner 2] eq [$from id]} {
            lappend ranges [expr {max($first, 1)}] [expr {min($last, 16382)}]
        }
    }
    assert_equal OK [$from CLUSTER MIGRATESLOTS SLOTSRANGE {*}$ranges NODE [$to id]]
    wait_for "the end of the migration" {
        [dict get [set job [lindex [$from CLUSTER GETSLOTMIGRATIONS] 0]] state] in {success failed}
    }
    assert_equal {success {}} [list [dict get $job state] [dict get $job message]]
    wait_for_cluster
}

# Checks that the node has the data that before.txt and after.txt create.
proc assert_migrated {node} {
    set expected [split [string trim [read_file $::migration_data/expected.txt]] \n]
    set found [$node EVAL [read_file $::migration_data/describe.lua] 0]
    assert_equal [lsort $expected] [lsort $found]
}

test "guide: slots move there and back, in both grammars" ours {
    with_cluster 3 {} {
        set keys [keys_of_tag hello 100]
        write_keys $keys
        set names [list 7000 [[node 0] port] 7001 [[node 1] port]]
        lassign [lmap block [guide_commands slot-migration] { string map $names $block }] there back watch
        assert_equal "OK\nsuccess" [exec timeout 30 bash -ec $there]
        assert_equal 100 [[node 1] DBSIZE]
        wait_for_cluster
        assert_equal completed [exec timeout 30 bash -ec $back]
        assert_match "OK\n*remaining_ms*\n0" [exec bash -ec $watch]
        wait_for_cluster
        assert_keys $keys
    }
}

test "valkey-cli reshards with atomic migrations" ours {
    set cli [peer_program valkey cli]
    with_cluster 3 {} {
        set keys [keys_of_tag hello 100]
        write_keys $keys
        exec $cli --cluster reshard [[node 0] address] --cluster-from [[node 0] id] --cluster-to \
            [[node 1] id] --cluster-slots 1000 --cluster-yes --cluster-use-atomic-slot-migration 2>@1
        assert_equal success [dict get [lindex [[node 0] CLUSTER GETSLOTMIGRATIONS] 0] state]
        wait_for_cluster
        assert_equal 100 [[node 1] DBSIZE]
        assert_keys $keys
    }
}

test "slots move to valkey and back, and replicas of both programs follow" ours {
    with_nodes 0 {} {
        set directives {repl-diskless-sync-delay 0 cluster-databases 2}
        set ours [add_node $directives]
        set theirs [add_node $directives [peer_program valkey]]
        form_cluster
        set replicas [list [add_node $directives [peer_program valkey]] [add_node $directives]]
        foreach replica $replicas primary [list $ours $theirs] {
            foreach node [lsearch -all -inline -not $::nodes $replica] {
                $replica CLUSTER MEET 127.0.0.1 [$node port]
            }
            wait_for "the meeting" {![catch {$replica CLUSTER REPLICATE [$primary id]}]}
            wait_for "the link" {[info_field replication master_link_status $replica] eq "up"}
            $replica READONLY
        }
        wait_for_cluster
        foreach name {before after} {
            exec redis-cli -c -p [$ours port] < $::migration_data/$name.txt
        }
        exec redis-cli -c -n 1 -p [$ours port] SET hello world
        foreach from [list $ours $theirs] to [list $theirs $ours] copy [lreverse $replicas] {
            migrate_all $from $to
            assert_migrated $to
            assert_equal world [exec redis-cli -n 1 -p [$to port] GET hello]
            # Valkey 9.1 passes the SELECT of an import on to its replicas, and does not note that.
            # Without a write in that database, its next commands reach them in the wrong one.
            exec redis-cli -n 1 -p [$to port] SET hello world
            wait_for "the replicas to follow" {
                [lsort [lmap node $replicas { $node DBSIZE }]] eq [list 0 [$to DBSIZE]]
                && [$copy DBSIZE] > 0 && [$from DBSIZE] == 0
            }
        }
        wait_for "all nodes to know the replica" {
            [lmap node $::nodes { llength [$node CLUSTER REPLICAS [$ours id]] }] eq {1 1 1 1}
        }
        [lindex $replicas 0] CLUSTER FAILOVER
        wait_for "the failover" {[lindex [[lindex $replicas 0] ROLE] 0] eq "master"} 10000
        assert_migrated [lindex $replicas 0]
    }
}

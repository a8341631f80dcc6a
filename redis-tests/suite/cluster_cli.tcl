# redis-cli --cluster with our nodes: every command except `fix`, which has its own file.

# Returns a dict of keys and values. The keys are spread over all slots.
proc spread_keys {count {prefix key}} {
    set keys {}
    for {set i 0} {$i < $count} {incr i} { dict set keys $prefix:$i "value of $prefix $i" }
    return $keys
}

proc slot_counts {} {
    set counts {}
    foreach node $::nodes { lappend counts [slot_count $node] }
    return $counts
}

proc addresses {} {
    set addresses {}
    foreach node $::nodes { lappend addresses [$node address] }
    return $addresses
}

proc create_cluster {} { cluster_cli create {*}[addresses] --cluster-yes }

with_nodes 3 {cluster-node-timeout 2000 repl-diskless-sync-delay 0} {
    test "create needs three masters" {
        assert_error "*at least 3 master nodes*" {
            cluster_cli_raw create {*}[lrange [addresses] 0 1] --cluster-yes
        }
    }

    test "create refuses a node that has keys" {
        [node 1] CLUSTER ADDSLOTS [key_slot key]
        [node 1] CONFIG SET cluster-require-full-coverage no
        wait_for "the node to serve" {![catch {[node 1] SET key value}]}
        assert_error "*[[node 1] address] is not empty*" {
            cluster_cli_raw create {*}[addresses] --cluster-yes
        }
        [node 1] FLUSHALL
        [node 1] CLUSTER FLUSHSLOTS
        [node 1] CONFIG SET cluster-require-full-coverage yes
        foreach node $::nodes { $node CLUSTER RESET HARD }
    }

    test "create makes three masters a cluster" {
        set output [create_cluster]
        assert_match "*All nodes agree about slots configuration.*" $output
        assert_match "*All 16384 slots covered.*" $output
        wait_for_cluster
        assert_equal {5461 5461 5462} [lsort [slot_counts]]
        set epochs {}
        foreach node $::nodes {
            assert_equal 3 [cluster_field $node cluster_size]
            assert_equal 3 [cluster_field $node cluster_current_epoch]
            lappend epochs [cluster_field $node cluster_my_epoch]
        }
        assert_equal {1 2 3} [lsort $epochs]
    }

    test "create refuses nodes of another cluster" {
        assert_error "*[[node 0] address] is not empty*" {
            cluster_cli_raw create {*}[addresses] --cluster-yes
        }
    }

    test "redis-cli -c follows redirections" {
        set keys [spread_keys 30]
        set script ""
        dict for {key value} $keys { append script "SET $key \"$value\"\nGET $key\n" }
        set output [exec redis-cli -c -p [[node 0] port] << $script]
        dict for {key value} $keys { assert_match "*$value*" $output }
        assert_no_match "*MOVED*" $output
        assert_keys $keys
    }

    test "info counts keys and slots" {
        set output [cluster_cli info [[node 1] address]]
        foreach node $::nodes {
            set line "*[$node address] ([string range [$node id] 0 7]...) -> "
            append line "[$node DBSIZE] keys | [slot_count $node] slots | 0 slaves.*"
            assert_match $line $output
        }
        assert_match "*30 keys in 3 masters.*" $output
    }

    test "check accepts a working cluster" {
        set output [cluster_cli check [[node 2] address]]
        assert_match "*All nodes agree about slots configuration.*" $output
        assert_match "*Check for open slots...*Check slots coverage...*" $output
        assert_match "*All 16384 slots covered.*" $output
        assert_no_match "*ERR*" $output
        cluster_cli check [[node 0] address] --cluster-search-multiple-owners
    }

    test "check reports an open slot" {
        set slot [key_slot key:1]
        set from [owner_of $slot]
        set to [node [expr {$from eq [node 0]}]]
        $from CLUSTER SETSLOT $slot MIGRATING [$to id]
        $to CLUSTER SETSLOT $slot IMPORTING [$from id]
        assert_error "*[$from address] has slots in migrating state $slot*" {
            cluster_cli_raw check [[node 0] address]
        }
        assert_error "*[$to address] has slots in importing state $slot*" {
            cluster_cli_raw check [[node 0] address]
        }
        foreach node [list $from $to] { $node CLUSTER SETSLOT $slot STABLE }
        cluster_cli check [[node 0] address]
    }

    test "call sends a command to every node" {
        set output [cluster_cli call [[node 0] address] PING]
        foreach node $::nodes { assert_match "*[$node address]: PONG*" $output }
        cluster_cli call [[node 0] address] CONFIG SET slowlog-max-len 77
        foreach node $::nodes {
            assert_equal {slowlog-max-len 77} [$node CONFIG GET slowlog-max-len]
        }
        assert_match "*[[node 0] address]: key:*" [cluster_cli call [[node 0] address] RANDOMKEY]
    }

    test "set-timeout changes every node and its file" {
        set output [cluster_cli set-timeout [[node 0] address] 3000]
        assert_match "*New node timeout set. 3 OK, 0 ERR.*" $output
        foreach node $::nodes {
            assert_equal {cluster-node-timeout 3000} [$node CONFIG GET cluster-node-timeout]
            assert_match "*cluster-node-timeout 3000*" [read_file [$node dir]/redis.conf]
        }
        catch {cluster_cli_raw set-timeout [[node 0] address] 50} output
        assert_match "*less than 100 milliseconds is a bad idea*" $output
        assert_equal {cluster-node-timeout 3000} [[node 0] CONFIG GET cluster-node-timeout]
    }

    test "import from a standalone server" {
        flush_nodes
        set server [start_server]
        set source [Client new [dict get $server port]]
        lappend ::clients $source
        set keys [spread_keys 100 import]
        dict for {key value} $keys { $source SET $key $value }
        $source EXPIRE import:7 1000

        # The source keeps copied keys.
        set from 127.0.0.1:[dict get $server port]
        cluster_cli import [[node 0] address] --cluster-from $from --cluster-copy
        assert_equal 100 [$source DBSIZE]
        assert_keys $keys
        assert_range 900 1000 [routed TTL import:7]
        assert_equal -1 [routed TTL import:8]

        # An existing key stops the import, unless --cluster-replace is given.
        $source SET import:5 changed
        dict set keys import:5 changed
        assert_error "*BUSYKEY*" {
            cluster_cli_raw import [[node 0] address] --cluster-from $from --cluster-copy
        }
        cluster_cli import [[node 0] address] --cluster-from $from --cluster-copy --cluster-replace
        assert_equal 100 [$source DBSIZE]
        assert_keys $keys

        # Without --cluster-copy keys move.
        flush_nodes
        cluster_cli import [[node 1] address] --cluster-from $from
        assert_equal 0 [$source DBSIZE]
        assert_keys $keys
        stop_server $server
    }

    test "import refuses a cluster node as its source" {
        assert_error "*should not be a cluster node*" {
            cluster_cli_raw import [[node 0] address] --cluster-from [[node 1] address]
        }
    }

    test "reshard moves slots with their keys" {
        flush_nodes
        set keys [dict merge [spread_keys 300] [keys_of_tag tag 50]]
        write_keys $keys
        set before [slot_counts]
        set output [reshard [node 0] [node 1] 100]
        assert_match "*Moving slot * from [[node 0] address] to [[node 1] address]:*" $output
        wait_for_cluster
        lassign $before a b c
        assert_equal [list [expr {$a - 100}] [expr {$b + 100}] $c] [slot_counts]
        assert_keys $keys
        assert {[no_open_slots]}
        # Moves the slots back, with many keys per MIGRATE.
        reshard [node 1] [node 0] 100 --cluster-pipeline 100
        wait_for_cluster
        assert_equal $before [slot_counts]
        assert_keys $keys
    }

    test "reshard from all nodes at once" {
        set before [slot_counts]
        cluster_cli reshard [[node 0] address] --cluster-from all --cluster-to [[node 2] id] \
            --cluster-slots 100 --cluster-yes
        wait_for_cluster
        assert_equal [expr {[lindex $before 2] + 100}] [slot_count [node 2]]
        assert_keys [dict merge [spread_keys 300] [keys_of_tag tag 50]]
    }

    test "reshard refuses an unknown target" {
        catch {
            cluster_cli_raw reshard [[node 0] address] --cluster-from [[node 0] id] \
                --cluster-to [string repeat 0 40] --cluster-slots 1 --cluster-yes
        } output
        assert_match "*The specified node (0000*) is not known or not a master*" $output
    }

    test "add-node adds an empty master" {
        add_node {cluster-node-timeout 3000 repl-diskless-sync-delay 0}
        set output [cluster_cli add-node [[node 3] address] [[node 0] address]]
        assert_match "*New node added correctly.*" $output
        wait_for_cluster
        assert_equal 0 [slot_count [node 3]]
        assert_equal 3 [cluster_field [node 3] cluster_size]
        assert_equal 4 [cluster_field [node 3] cluster_known_nodes]
    }

    test "add-node refuses a node that is already a member" {
        assert_error "*is not empty*" {
            cluster_cli_raw add-node [[node 3] address] [[node 0] address]
        }
    }

    test "rebalance skips empty masters by default, and --cluster-simulate changes nothing" {
        set before [slot_counts]
        set output [cluster_cli rebalance [[node 0] address] --cluster-use-empty-masters \
            --cluster-simulate]
        assert_match "*Moving * slots from * to [[node 3] address]*" $output
        assert_equal $before [slot_counts]
        cluster_cli rebalance [[node 0] address] --cluster-threshold 1
        wait_for_cluster
        assert_equal 0 [slot_count [node 3]]
        foreach node [lrange $::nodes 0 2] { assert_range 5460 5463 [slot_count $node] }
    }

    test "rebalance moves slots to an empty master" {
        # A small weight moves few slots, and keeps the test short.
        set weight [[node 3] id]=0.03
        set rebalance [list rebalance [[node 0] address] --cluster-weight $weight]
        cluster_cli {*}$rebalance --cluster-use-empty-masters --cluster-pipeline 100
        wait_for_cluster
        assert_equal 16384 [expr [join [slot_counts] +]]
        assert_range 160 164 [slot_count [node 3]]
        foreach node [lrange $::nodes 0 2] { assert_range 5405 5409 [slot_count $node] }
        assert_keys [dict merge [spread_keys 300] [keys_of_tag tag 50]]
        assert_match "*No rebalancing needed*" [cluster_cli {*}$rebalance]
    }

    test "del-node refuses a master with slots" {
        assert_error "*[[node 3] address] is not empty! Reshard data away and try again.*" {
            cluster_cli_raw del-node [[node 0] address] [[node 3] id]
        }
        assert_error "*No such node ID*" {
            cluster_cli_raw del-node [[node 0] address] [string repeat 0 40]
        }
    }

    test "rebalance by weights empties a node" {
        set last [node 3]
        cluster_cli rebalance [[node 0] address] --cluster-weight [$last id]=0 [[node 0] id]=1.05
        wait_for_cluster
        lassign [slot_counts] first second third fourth
        assert_equal 0 $fourth
        assert_range 5638 5642 $first
        assert_range 5370 5374 $second
        assert_range 5370 5374 $third
        assert_keys [dict merge [spread_keys 300] [keys_of_tag tag 50]]
    }

    test "del-node removes an empty node from all nodes" {
        set last [node 3]
        set id [$last id]
        set output [cluster_cli del-node [[node 0] address] $id]
        assert_match "*Sending CLUSTER FORGET messages to the cluster...*" $output
        assert_match "*Sending CLUSTER RESET SOFT to the deleted node.*" $output
        assert_equal 1 [cluster_field $last cluster_known_nodes]
        drop_node $last
        wait_for_cluster
        foreach node $::nodes { assert_equal "" [member $node $id] }
    }

    test "backup saves every node's keys and the slots" {
        set keys [dict merge [spread_keys 300] [keys_of_tag tag 50]]
        set dir [new_dir]
        set output [cluster_cli backup [[node 0] address] $dir]
        assert_match "*Backup created into: $dir*" $output
        set json [read_file $dir/nodes.json]
        set saved {}
        foreach node $::nodes {
            assert_match "*\"name\": \"[$node id]\"*" $json
            assert_match "*\"port\": [$node port]*" $json
            set file [glob $dir/redis-node-127.0.0.1-[$node port]-*.rdb]
            set data [read_file $file]
            assert_match "REDIS00??*" $data
            dict set saved $node $data
        }
        # Each key is in the snapshot of the node that owns it.
        foreach key {key:100 key:200 key:298 key:299 {{tag}:49}} {
            set owner [owner_of [key_slot $key]]
            foreach node $::nodes {
                set found [expr {[string first $key [dict get $saved $node]] > 0}]
                assert_equal "$key [expr {$node eq $owner}]" "$key $found"
            }
        }
    }
}

with_nodes 6 {cluster-node-timeout 2000 requirepass secret masterauth secret} {
    test "create, reshard, check and call with six masters and a password" {
        set auth {-a secret --no-auth-warning}
        set output [cluster_cli create {*}[addresses] --cluster-yes {*}$auth]
        assert_match "*All 16384 slots covered.*" $output
        foreach node $::nodes { $node AUTH secret }
        wait_for_cluster
        foreach count [slot_counts] { assert_range 2730 2731 $count }
        set keys [spread_keys 300]
        write_keys $keys
        reshard [node 2] [node 5] 100 {*}$auth --cluster-pipeline 7
        wait_for_cluster
        assert_range 2630 2631 [slot_count [node 2]]
        assert_keys $keys
        cluster_cli check [[node 5] address] {*}$auth
        assert_match "*[[node 5] address]: PONG*" \
            [cluster_cli call [[node 0] address] PING {*}$auth]
        assert_error "*NOAUTH*" {cluster_cli_raw check [[node 0] address]}
    }
}

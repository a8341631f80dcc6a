# Valkey's tools on a cluster of our nodes, and our nodes beside those of Redis and Valkey.

# Runs valkey-cli --cluster with these arguments. If it fails, the test fails.
proc valkey_cluster {args} {
    set cli [peer_program valkey cli]
    if {[catch {exec timeout 120 $cli --cluster {*}$args --cluster-yes < /dev/null 2>@1} output]} {
        fail "valkey-cli --cluster $args:\n$output"
    }
}

proc select_everywhere {db} {
    foreach node $::nodes { $node SELECT $db }
}

# Returns the address, the port and the zone that `node` shows to clients for `other`.
proc seen_by_clients {node other} {
    foreach shard [$node CLUSTER SHARDS] {
        foreach seen [dict get $shard nodes] {
            if {[dict get $seen id] ne [$other id]} continue
            set seen [dict merge {availability-zone -} $seen]
            return [lmap name {ip port availability-zone} { dict get $seen $name }]
        }
    }
}

test "valkey-cli and valkey-benchmark manage and load a cluster with several databases" {
    peer_program valkey
    with_nodes 3 {cluster-databases 3 cluster-ping-interval 100} {
        lassign $::nodes first second
        valkey_cluster create {*}[lmap node $::nodes { $node address }]
        wait_for_cluster
        foreach db {0 2} {
            set keys($db) {}
            foreach tag {06S Qi foo} { dict set keys($db) "{$tag}" "$tag in $db" }
            select_everywhere $db
            write_keys $keys($db)
        }
        set new [add_node {cluster-databases 3 cluster-ping-interval 100}]
        valkey_cluster add-node [$new address] [$first address]
        wait_for_cluster
        valkey_cluster reshard [$first address] --cluster-from [$first id] --cluster-to [$new id] \
            --cluster-slots 3
        wait_for_cluster
        assert_equal $new [owner_of 1]
        $new CLUSTER SETSLOT 1 MIGRATING [$second id]
        $second CLUSTER SETSLOT 1 IMPORTING [$new id]
        valkey_cluster fix [$first address]
        wait_for_cluster
        assert_equal $second [owner_of 1]
        valkey_cluster rebalance [$first address] --cluster-weight [$new id]=0
        wait_for_cluster
        valkey_cluster del-node [$first address] [$new id]
        drop_node $new
        wait_for_cluster
        valkey_cluster check [$first address]
        foreach db {2 0} {
            select_everywhere $db
            assert_keys $keys($db)
        }
        set output [exec [peer_program valkey benchmark] --cluster -p [$first port] -n 300 -c 6 \
            -t set,get,lpush --csv 2>@1]
        assert_match {*"SET",*"GET",*"LPUSH",*} $output
    }
}

# Runs `body` with two nodes that know each other: `ours`, which announces addresses for clients,
# and `theirs`. Then our node takes the place of theirs, with their nodes.conf.
proc beside {program directives body} {
    upvar 1 ours ours theirs theirs
    with_nodes 1 {availability-zone a cluster-announce-client-ipv4 10.0.0.1
                  cluster-announce-client-port 71 cluster-ping-interval 100} {
        set ours [node 0]
        set theirs [add_node $directives $program]
        $ours CLUSTER MEET 127.0.0.1 [$theirs port]
        wait_for "the handshake" {[member $theirs [$ours id]] ne ""}
        uplevel 1 $body
        set id [$theirs id]
        $theirs CLUSTER SAVECONFIG
        foreach node $::nodes { $node kill }
        file copy -force [$theirs dir]/nodes.conf [$ours dir]
        $ours start
        assert_equal $id [$ours id]
    }
}

test "addresses for clients and zones are exchanged with Valkey" {
    beside [peer_program valkey] {
        availability-zone b cluster-announce-client-ipv4 10.0.0.2 cluster-announce-client-ipv6 ::2
        cluster-announce-client-port 72 cluster-announce-client-tls-port 73
    } {
        wait_for "the addresses" {
            [seen_by_clients $ours $theirs] eq {10.0.0.2 72 b} &&
            [seen_by_clients $theirs $ours] eq {10.0.0.1 71 a}
        }
    }
}

test "Redis gets no extension that it does not know" {
    beside [peer_program redis] {} {
        wait_for "heartbeats" {[cluster_field $theirs cluster_stats_messages_received] > 6}
        assert_equal {} [regexp -inline -line {^.*extension.*$} [$theirs log]]
        assert_equal "127.0.0.1 [$theirs port] -" [seen_by_clients $ours $theirs]
    }
}

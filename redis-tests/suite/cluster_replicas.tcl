# Replicas in clusters of real processes: redis-cli assigns them, and they take over from nodes that
# are killed. In a cluster of our nodes and nodes of an installed redis-server, each kind takes over
# from the other kind.

set directives {cluster-node-timeout 1500 cluster-allow-replica-migration yes
    repl-diskless-sync-delay 0}

proc is_master {node} {
    return [expr {"master" in [dict get [member $node [$node id]] flags]}]
}

proc masters {} { return [lmap node $::nodes { expr {[is_master $node] ? $node : [continue]} }] }

proc link_is_up {node} { return [string match "*master_link_status:up*" [$node INFO replication]] }

# Whether every replica follows the changes of its master.
proc replicas_follow {} {
    foreach node $::nodes {
        if {![is_master $node] && ![link_is_up $node]} { return 0 }
    }
    return 1
}

proc wait_for_replicas {} {
    wait_for_cluster
    wait_for "all replicas to follow" {[replicas_follow]}
}

# Returns the replicas of a master.
proc replicas {master} {
    set id [$master id]
    set found {}
    foreach node $::nodes {
        if {$node ne $master && [string match "* $id *" [$node CLUSTER NODES]]
                && [string match "*slave $id*" [own_line $node]]} { lappend found $node }
    }
    return $found
}

proc own_line {node} {
    foreach line [split [$node CLUSTER NODES] \n] {
        if {[string match "*myself*" $line]} { return $line }
    }
}

# Kills a master, waits until its replica serves its keys, and starts the old master again.
proc replace_master {master} {
    set successor [lindex [replicas $master] 0]
    set all $::nodes
    $master kill
    set ::nodes [lsearch -all -inline -not -exact $::nodes $master]
    wait_for "the replica to take over" {[is_master $successor]} 20000
    wait_for "the cluster to serve" {[cluster_field $successor cluster_state] eq "ok"} 5000
    $master start
    set ::nodes $all
    wait_for "the old master to become a replica" {![is_master $master]} 20000
    wait_for_replicas
}

with_nodes 6 $directives {
    set keys {}
    for {set i 0} {$i < 200} {incr i} { dict set keys key:$i "value $i" }

    test "redis-cli creates a cluster with replicas" {
        set addresses [lmap node $::nodes { $node address }]
        cluster_cli create {*}$addresses --cluster-replicas 1 --cluster-yes
        wait_for_replicas
        assert_equal 3 [llength [masters]]
        foreach master [masters] { assert_equal 1 [llength [replicas $master]] }
        write_keys $keys
    }

    test "a replica takes over when its master is killed" {
        foreach master [masters] { assert_equal 1 [$master WAIT 1 5000] }
        replace_master [lindex [masters] 0]
        assert_keys $keys
    }

    test "redis-cli adds a replica and removes it" {
        set master [lindex [masters] 0]
        set added [add_node $directives]
        cluster_cli add-node [$added address] [$master address] --cluster-slave \
            --cluster-master-id [$master id]
        wait_for_replicas
        assert {$added in [replicas $master]}
        cluster_cli del-node [$master address] [$added id]
        drop_node $added
        wait_for_replicas
    }

    test "redis-cli rebalances masters that have replicas" {
        lassign [masters] first second
        reshard $first $second 60
        # redis-cli tells only the masters, and refuses to rebalance while a replica disagrees.
        wait_for_cluster
        cluster_cli rebalance [$first address] --cluster-threshold 1
        wait_for_replicas
        cluster_cli check [$first address]
        assert_keys $keys
    }

    test "a master hands over to its replica without losing a write" {
        set master [owner_of [key_slot key:1]]
        set replica [lindex [replicas $master] 0]
        assert_equal OK [$replica CLUSTER FAILOVER]
        wait_for "the replica to take over" {[is_master $replica]} 5000
        wait_for_replicas
        assert_keys $keys
    }
}

if {[other_program] eq ""} {
    test "replicas of the other kind" { skip "no redis-server in PATH" }
    return
}

# The installed redis-server may be Redis 7.0.
with_nodes 3 [concat $directives {repl-rdb-version 10}] {
    for {set i 0} {$i < 3} {incr i} { add_node $directives [other_program] }

    test "each kind of nodes takes over from the other kind" {
        # Masters: two of ours and one of theirs. Each one gets a replica of the other kind.
        set addresses [lmap index {0 1 3} { [node $index] address }]
        cluster_cli create {*}$addresses --cluster-yes
        foreach {replica master} {4 0 5 1 2 3} {
            cluster_cli add-node [[node $replica] address] [[node 0] address] --cluster-slave \
                --cluster-master-id [[node $master] id]
        }
        wait_for_replicas
        set keys {}
        for {set i 0} {$i < 200} {incr i} { dict set keys key:$i "value $i" }
        write_keys $keys
        foreach master {0 3} {
            assert_equal 1 [[node $master] WAIT 1 5000]
            replace_master [node $master]
            assert_keys $keys
        }
        assert {[is_master [node 4]] && [is_master [node 2]]}
    }
}

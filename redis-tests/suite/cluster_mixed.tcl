# A cluster of two of our nodes and one node of an installed redis-server. Each kind serves keys,
# moves slots to the other kind, and notices when a node of the other kind stops and returns.

# Returns the version of a node's DUMP payloads. A payload ends with a version of two bytes and a
# checksum of eight bytes. Redis 7.0 accepts versions up to 10.
proc payload_version {node} {
    set key [lindex [$node KEYS *] 0]
    binary scan [string range [$node DUMP $key] end-9 end-8] su version
    return $version
}

# Whether all other nodes see a flag on a node. With `wanted` 0: whether none of them sees the flag.
proc everybody_sees {other flag wanted} {
    set id [dict get $::ids $other]
    foreach node $::nodes {
        if {$node ne $other && [sees_flag $node $id $flag] != $wanted} { return 0 }
    }
    return 1
}

proc remember_ids {} {
    set ::ids {}
    foreach node $::nodes { dict set ::ids $node [$node id] }
}

# Returns the replies to commands in redis-cli -c, without its messages about redirects.
proc cli_replies {node script} {
    set lines [split [string trim [exec redis-cli -c -p [$node port] << $script]] \n]
    return [lsearch -all -inline -not $lines "-> Redirected*"]
}

# Whether the redis-server can load the payloads of our nodes.
proc theirs_accepts_ours {} {
    return [expr {[is_ours] || [payload_version [node 0]] <= 10}]
}

if {[other_program] eq ""} {
    test "a cluster of both kinds of nodes" { skip "no redis-server in PATH" }
    return
}

with_nodes 1 {cluster-node-timeout 1500} {
    set ours [node 0]
    $ours CONFIG SET cluster-seeds 127.0.0.1 cluster-bootstrap-nodes 1
    foreach number {1 2} { add_node {cluster-node-timeout 1500} [other_program] }

    test "a node without slots does not bring its cluster into one with an ID" ours {
        lassign $::nodes ours owner spare
        $owner CLUSTER ADDSLOTSRANGE 0 16383
        $owner CLUSTER BUMPEPOCH
        $spare CLUSTER MEET 127.0.0.1 [$owner port]
        wait_for "two clusters" {
            [cluster_field $ours cluster_state] eq "ok" && [cluster_field $spare cluster_size] == 1
        }
        $ours SET key value
        $spare CLUSTER MEET 127.0.0.1 [$ours port]
        wait_for "the end of the handshake" {![string match *handshake* [$spare CLUSTER NODES]]}
        # Redis chooses its gossip at random. A MEET that names no unknown node lets the spare in.
        wait_for "the refusal or the gossip" {
            [cluster_field $spare cluster_known_nodes] == 2
            || [cluster_field $owner cluster_known_nodes] == 3
        }
        assert_equal -1 [string first [$owner CLUSTER MYID] [$ours CLUSTER NODES]]
        assert_equal value [$ours GET key]
    }
}

with_nodes 2 {cluster-node-timeout 1500} {
    add_node {cluster-node-timeout 1500} [other_program]
    lassign $::nodes ours second theirs
    set keys {}
    for {set i 0} {$i < 300} {incr i} { dict set keys key:$i "value $i" }

    test "redis-cli creates the cluster" {
        set addresses {}
        foreach node $::nodes { lappend addresses [$node address] }
        cluster_cli create {*}$addresses --cluster-yes
        wait_for_cluster
        remember_ids
        foreach node $::nodes {
            cluster_cli check [$node address]
            assert_equal 3 [cluster_field $node cluster_size]
        }
    }

    test "redis-cli -c writes and reads through both kinds of nodes" {
        foreach {node other} [list $ours $theirs $theirs $second] {
            flush_nodes
            set script ""
            dict for {key value} $keys { append script "SET $key \"$value\"\n" }
            assert_equal [lrepeat 300 OK] [cli_replies $node $script]
            set script ""
            dict for {key value} $keys { append script "GET $key\n" }
            assert_equal [dict values $keys] [cli_replies $other $script]
            foreach each $::nodes { assert_range 50 150 [$each DBSIZE] }
        }
    }

    test "both kinds of nodes see the same members" {
        foreach {ask name} {SLOTS slots SHARDS shards} {
            foreach node $::nodes { $node CLUSTER $ask }
        }
        assert_equal [slot_map $ours] [slot_map $theirs]
        foreach node $::nodes {
            foreach member [members $node] {
                assert_equal connected [dict get $member link]
                assert {"master" in [dict get $member flags]}
            }
        }
    }

    test "slots with keys move from theirs to ours" {
        set before [$theirs DBSIZE]
        reshard $theirs $ours 150 --cluster-pipeline 5
        wait_for_cluster
        assert {[$theirs DBSIZE] < $before}
        assert_keys $keys
        assert {[no_open_slots]}
    }

    test "slots with keys move from ours to theirs" {
        if {![theirs_accepts_ours]} { skip "DUMP has version [payload_version $ours]" }
        set before [$theirs DBSIZE]
        reshard $ours $theirs 150 --cluster-pipeline 5
        reshard $second $theirs 50
        wait_for_cluster
        assert {[$theirs DBSIZE] > $before}
        assert_keys $keys
        assert {[no_open_slots]}
    }

    test "keys keep their time to live when they move" {
        if {![theirs_accepts_ours]} { skip "DUMP has version [payload_version $ours]" }
        $ours FLUSHALL
        foreach {key value} {{{ttl}:1} 1000 {{ttl}:2} 2000} {
            routed SET $key $value
            routed EXPIRE $key $value
        }
        set slot [key_slot "{ttl}"]
        foreach target [list $theirs $ours $theirs $second] {
            set source [owner_of $slot]
            if {$source eq $target} continue
            $target CLUSTER SETSLOT $slot IMPORTING [dict get $::ids $source]
            $source CLUSTER SETSLOT $slot MIGRATING [dict get $::ids $target]
            # One key moves with a plain MIGRATE, the other key with KEYS, as redis-cli does.
            assert_equal OK [$source MIGRATE 127.0.0.1 [$target port] "{ttl}:1" 0 5000]
            assert_error "ASK $slot [$target address]" {$source GET "{ttl}:1"}
            assert_equal 2000 [$source GET "{ttl}:2"]
            assert_error "TRYAGAIN *" {$source MGET "{ttl}:1" "{ttl}:2"}
            assert_equal OK [$source MIGRATE 127.0.0.1 [$target port] "" 0 5000 KEYS "{ttl}:2"]
            foreach node [list $target $source] {
                $node CLUSTER SETSLOT $slot NODE [dict get $::ids $target]
            }
            wait_for_cluster
            assert_range 950 1000 [routed TTL "{ttl}:1"]
            assert_range 1950 2000 [routed TTL "{ttl}:2"]
        }
        flush_nodes
    }

    test "redis-cli fixes an open slot between both kinds of nodes" {
        flush_nodes
        set mixed [keys_of_tag mixed 20]
        write_keys $mixed
        set slot [key_slot "{mixed}"]
        if {![theirs_accepts_ours]} { skip "DUMP has version [payload_version $ours]" }
        set source [owner_of $slot]
        set target [expr {$source eq $theirs ? $ours : $theirs}]
        $target CLUSTER SETSLOT $slot IMPORTING [dict get $::ids $source]
        $source CLUSTER SETSLOT $slot MIGRATING [dict get $::ids $target]
        # The node with most keys becomes the owner. That must be Redis, which deletes its keys if it
        # hears of another owner before the next command of redis-cli.
        set names [$source CLUSTER GETKEYSINSLOT $slot [expr {$source eq $theirs ? 5 : 15}]]
        assert_equal OK [$source MIGRATE 127.0.0.1 [$target port] "" 0 5000 KEYS {*}$names]
        catch {cluster_cli_raw fix [$ours address] --cluster-yes}
        wait_for_cluster
        assert {[no_open_slots]}
        assert_keys $mixed
    }

    # Without a replica no node takes over the slots of the stopped node, so the cluster is down.
    foreach {dead reader} [list $theirs $ours $second $theirs] {
        set kind [expr {$dead eq $theirs ? "theirs" : "ours"}]
        test "both kinds of nodes notice when a node of $kind stops and returns" {
            $dead kill
            set ::nodes [lsearch -all -inline -not -exact $::nodes $dead]
            wait_for "all nodes to see the failure" {[everybody_sees $dead fail 1]} 15000
            foreach node $::nodes {
                wait_for "the cluster to be down" {[cluster_field $node cluster_state] eq "fail"} 5000
                assert_error "CLUSTERDOWN*" {$node GET key}
                # Both kinds show "connected" during each try to connect.
                wait_for "the end of the link" {
                    [dict get [member $node [dict get $::ids $dead]] link] eq "disconnected"
                }
            }
            $dead start
            set ::nodes [list $ours $second $theirs]
            wait_for "all nodes to see the return" {
                [everybody_sees $dead fail 0] && [everybody_sees $dead fail? 0]
            }
            wait_for_cluster
            assert_equal [dict get $::ids $dead] [$dead id]
            write_keys $keys
            dict for {key value} $keys { assert_equal $value [routed_from $reader GET $key] }
        }
    }
}

# Redis 7.0.15 gives a slot back to a late heartbeat, if an earlier one has lacked that slot.
test "keys stay in Redis after they have moved from a node with a new epoch" {
    with_nodes 1 {cluster-node-timeout 3000} {
        set ours [node 0]
        set theirs [add_node {} [other_program]]
        form_cluster
        $ours CLUSTER SETSLOT 16000 IMPORTING [$theirs id]
        foreach node $::nodes { $node CLUSTER SETSLOT 16000 NODE [$ours id] }
        wait_for_cluster
        lassign [list [key_slot b] [$theirs id]] slot id
        $ours SET b 1
        $theirs CLUSTER SETSLOT $slot IMPORTING [$ours id]
        $ours CLUSTER SETSLOT $slot MIGRATING $id
        $ours MIGRATE 127.0.0.1 [$theirs port] b 0 5000
        # A ping arrives during the sleep, and Redis reads it after SETSLOT.
        $theirs MULTI
        $theirs DEBUG SLEEP 1.8
        $theirs CLUSTER SETSLOT $slot NODE $id
        $theirs EXEC
        $ours CLUSTER SETSLOT $slot NODE $id
        wait_for_cluster
        assert_keys {b 1}
    }
}

# A node of Redis deletes its keys if it hears of the new owner before the next command of redis-cli.
test "our node does not announce the slot that redis-cli gives it in a repair" {
    with_nodes 1 {} {
        set ours [node 0]
        set theirs [add_node {} [other_program]]
        form_cluster
        set slot [key_slot a]
        $ours CLUSTER SETSLOT $slot IMPORTING [$theirs id]
        $ours ASKING
        $ours SET a 1
        # A stopped node sends no pings, so each further pong is an announcement.
        $theirs pause
        wait_for "an unanswered ping" {[regexp { master - [1-9]} [$ours CLUSTER NODES]]}
        $ours CLUSTER SETSLOT $slot STABLE
        set pongs [cluster_field $ours cluster_stats_messages_pong_sent]
        $ours MULTI
        foreach command [list "DELSLOTS $slot" "ADDSLOTS $slot" BUMPEPOCH] { $ours CLUSTER {*}$command }
        $ours EXEC
        # The new versions take some iterations of the event loop.
        for {set turn 0} {$turn < 20} {incr turn} { assert_equal 1 [$ours GET a] }
        assert_equal $pongs [cluster_field $ours cluster_stats_messages_pong_sent]
        $theirs resume
        wait_for_cluster
        assert_error "MOVED $slot *:[$ours port]" {$theirs GET a}
    }
}

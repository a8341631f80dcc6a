# Replication between our server and a real one, in both directions, and a group that Sentinel
# watches.

# Starts `program`, or our server if `program` is empty. Runs `body` with a client of this server in
# the variable `name`.
proc with_peer {name program directives body} {
    upvar 1 $name client
    set ours $::binary
    if {$program ne ""} { set ::binary $program }
    set failed [catch {start_server $directives} server options]
    set ::binary $ours
    if {$failed} { return -options $options $server }
    set client [Client new [dict get $server port]]
    set ::port_of($client) [dict get $server port]
    set failed [catch {uplevel 1 $body} message options]
    catch {$client destroy}
    stop_server $server
    if {$failed == 1} { return -options $options $message }
}

proc is_synchronized {primary replica} {
    return [expr {[info_field replication master_link_status $replica] eq "up" &&
        [info_field replication master_repl_offset $primary] eq
        [info_field replication slave_repl_offset $replica]}]
}

# Writes values of all types, while the replica synchronizes.
proc replicate {primary replica} {
    set port $::port_of($primary)
    $primary DEBUG POPULATE 20000 key 100
    set load [open |[list redis-benchmark -p $port -n 20000 -P 8 -r 1000 -q \
        -t set,incr,lpush,rpop,sadd,hset,spop,zadd,mset 2>@1]]
    $replica REPLICAOF 127.0.0.1 $port
    read $load
    close $load
    $primary SELECT 5
    $primary XADD stream * field value
    $primary SET brief 1 PX 1
    $primary EVAL {redis.call('SET', KEYS[1], 1) redis.call('INCR', KEYS[1])} 1 script
    # EXISTS removes the expired key.
    wait_for "the expiry" {[$primary EXISTS brief] == 0}
    wait_for "the replica" {[is_synchronized $primary $replica]}
    assert_equal [$primary DEBUG DIGEST] [$replica DEBUG DIGEST]
}

set other [other_program]
foreach {way directives} {
    {a file} {repl-diskless-sync no}
    {a stream} {repl-diskless-sync yes repl-diskless-sync-delay 0}
    {a stream into memory} {repl-diskless-sync-delay 0 repl-diskless-load swapdb}
} {
    test "a real server and ours have the same data after a synchronization by $way" {
        if {$other eq ""} { skip "no redis-server in PATH" }
        with_peer theirs $other $directives {
            with_peer ours "" $directives {
                replicate $theirs $ours
                # The roles change without another snapshot.
                set before [info_field stats sync_full $theirs]
                $ours REPLICAOF NO ONE
                $theirs REPLICAOF 127.0.0.1 $::port_of($ours)
                $ours SET after 1
                wait_for "the new replica" {[is_synchronized $ours $theirs]}
                assert_equal 0 [info_field stats sync_full $ours]
                assert_equal [$ours DEBUG DIGEST] [$theirs DEBUG DIGEST]
            }
            $theirs REPLICAOF NO ONE
            $theirs FLUSHALL
            with_peer ours "" $directives {
                if {[package vcompare [info_field server redis_version $theirs] 7.2] < 0} {
                    $ours CONFIG SET repl-rdb-version 10
                }
                replicate $ours $theirs
            }
        }
    }
}

# Starts a server with a configuration file, which Sentinel rewrites.
proc start_member {port primary} {
    set dir [new_dir]
    set lines [list "port $port" "bind 127.0.0.1" "dir $dir" "save \"\"" "repl-diskless-sync-delay 0"]
    if {$primary ne ""} { lappend lines "replicaof 127.0.0.1 $primary" }
    write_file $dir/redis.conf [join $lines "\n"]\n
    return [start_again $dir $port]
}

proc start_again {dir port} {
    set server [launch $dir [list $dir/redis.conf]]
    dict set server port $port
    if {![wait_until_up $server]} { error "no server: [server_output $server]" }
    return $server
}

proc ask {port args} {
    set client [Client new $port]
    set failed [catch {$client {*}$args} reply options]
    $client destroy
    return -options $options $reply
}

proc role {port} { lindex [ask $port ROLE] 0 }

test "Sentinel replaces a primary that dies, and the old one becomes a replica" {
    if {$other eq ""} { skip "no redis-server in PATH" }
    set ports [list [free_port] [free_port] [free_port]]
    lassign $ports first second third
    set members {}
    foreach port $ports primary [list "" $first $first] {
        dict set members $port [start_member $port $primary]
    }
    set dir [new_dir]
    set port [free_port]
    # Sentinel may wait a second before it connects to a new primary. With a timeout of that length,
    # it would replace the new primary too.
    write_file $dir/sentinel.conf "port $port\ndir $dir
sentinel monitor group 127.0.0.1 $first 1
sentinel down-after-milliseconds group 4000
sentinel failover-timeout group 10000\n"
    set sentinel [launch $dir [list $dir/sentinel.conf --sentinel] /dev/null $other]
    set failed [catch {
        wait_for "Sentinel to find both replicas" {
            ![catch {ask $port SENTINEL REPLICAS group} replicas] && [llength $replicas] == 2 &&
            [string match "*master-link-status ok*master-link-status ok*" $replicas]
        }
        ask $first SET key value
        wait_for "the key on both replicas" {
            [ask $second GET key] eq "value" && [ask $third GET key] eq "value"
        }
        set old [dict get $members $first]
        stop_server $old
        wait_for "a new primary" {
            [lindex [ask $port SENTINEL GET-MASTER-ADDR-BY-NAME group] 1] != $first
        } 30000
        set primary [lindex [ask $port SENTINEL GET-MASTER-ADDR-BY-NAME group] 1]
        assert_equal master [role $primary]
        assert_equal value [ask $primary GET key]
        dict set members $first [start_again [dict get $old dir] $first]
        # With the new role, Sentinel closes the connections of all clients.
        wait_for "the old primary to follow" {![catch {role $first} role] && $role eq "slave"} 30000
        # The configuration files have the new roles.
        foreach member $ports {
            set path [dict get $members $member dir]/redis.conf
            set pattern "replicaof \"?127.0.0.1 $primary"
            wait_for "the role of $member in its file" {
                [regexp $pattern [read_file $path]] == ($member != $primary)
            }
        }
    } message options]
    foreach server [list $sentinel {*}[dict values $members]] { stop_server $server }
    if {$failed} { return -options $options $message }
}

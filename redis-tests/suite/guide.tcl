# The commands of the guide for a cluster: three nodes are started, joined, used, saved and
# restored. Only the ports and the path of the program are replaced.

proc wait_for_guide_cluster {ports} {
    foreach port $ports {
        set client [Client new $port]
        wait_for "the cluster" {[string match "*cluster_state:ok*" [$client CLUSTER INFO]]}
        $client destroy
    }
}

test "guide: a cluster of three nodes, its backup and its restoration" ours {
    set dir [new_dir]
    set names [list target/release/redis-rust $::binary \
        {--cluster-enabled yes} {--cluster-enabled yes --repl-diskless-sync-delay 0}]
    set ports {}
    foreach port {7000 7001 7002} {
        lappend ports [free_port]
        lappend names $port [lindex $ports end]
    }
    lassign [guide_commands cluster] create use backup stop restore
    assert_equal 3 [regexp -all -- {--cluster-enabled yes} $create]
    set run {cd "$1" && set -e && eval "$2"}
    try {
        set output [exec bash -c $run bash $dir [string map $names $create] 2>@1]
        assert_match "*All 16384 slots covered*" $output
        wait_for_guide_cluster $ports
        assert_equal OK [exec bash -c $run bash $dir [string map $names $use]]
        foreach commands [list $backup $stop $restore] {
            exec bash -c $run bash $dir [string map $names $commands] 2>@1
        }
        wait_for_guide_cluster $ports
        assert_equal world [exec redis-cli -c -p [lindex $ports 2] GET hello]
    } finally {
        foreach port $ports { catch {exec redis-cli -p $port SHUTDOWN NOSAVE 2>@1} }
    }
}

test "guide: a cluster forms, grows and shrinks by itself" ours {
    set names [list target/release/redis-rust $::binary]
    set ports {}
    for {set port 7000} {$port <= 7008} {incr port} {
        lappend ports [free_port]
        lappend names $port [lindex $ports end]
    }
    set script [string map $names [join [guide_commands autopilot] \n]]
    try {
        set output [exec timeout 90 bash -c {cd "$1" && set -e && eval "$2"} bash [new_dir] $script 2>@1]
        assert_match "OK\n*another cluster-name*a new shard*slots (*OK\nOK\nworld\nmoves*" $output
    } finally {
        foreach port $ports { catch {exec redis-cli -p $port SHUTDOWN NOSAVE NOW 2>@1} }
    }
}

# Runs commands of the guide in a directory, with other ports and names. Returns their output.
proc run_guide {dir names commands} {
    set run {cd "$1" && set -e && eval "$2"}
    return [exec timeout 60 bash -c $run bash $dir [string map $names $commands] 2>@1]
}

# Sends a command on a new connection. Returns the reply, or the error.
proc ask_once {port args} {
    catch {exec timeout 1 redis-cli -p $port {*}$args 2>@1} reply
    return $reply
}

proc primary_named_by {sentinel} {
    return [lindex [ask_once $sentinel SENTINEL GET-MASTER-ADDR-BY-NAME mymaster] 1]
}

# Starts three servers of Redis and three Sentinels. Returns the servers and the Sentinels' processes.
proc start_watched_servers {} {
    set servers [list [start_peer redis {repl-diskless-sync-delay 0}]]
    set first [[lindex $servers 0] port]
    foreach n {1 2} {
        lappend servers [start_peer redis [list repl-diskless-sync-delay 0 replicaof "127.0.0.1 $first"]]
    }
    wait_for "the replicas" {[regexp -all online [ask_once $first INFO replication]] == 2} 20000
    return [list $servers [lmap n {1 2 3} {
        lassign [list [new_dir] [free_port]] dir port
        write_file $dir/sentinel.conf "port $port\ndir $dir
sentinel monitor mymaster 127.0.0.1 $first 2
sentinel down-after-milliseconds mymaster 2000
sentinel failover-timeout mymaster 2000\n"
        dict merge [launch $dir [list $dir/sentinel.conf --sentinel] /dev/null [peer_program redis]] \
            [list port $port]
    }]]
}

test "guide: a group takes over from Redis with Sentinel while an application counts" ours {
    lassign [start_watched_servers] servers sentinels
    set dir [new_dir]
    set names [list target/release/redis-rust $::binary \
        {--appendonly yes} {--appendonly yes --repl-diskless-sync-delay 0}]
    lassign {} ports sentinel_ports
    foreach n {1 2 3} server $servers sentinel $sentinels old {6379 6380 6381} {
        lappend ports [free_node_port]
        lappend sentinel_ports [free_port]
        lappend names 2700$n [lindex $sentinel_ports end] 700$n [lindex $ports end] \
            2$old [dict get $sentinel port] $old [$server port]
    }
    lappend names {2700$n} {${sentinels[n]}} {700$n} {${ports[n]}}
    lassign [guide_commands group] start failover copy refuse finish
    set asked [dict get [lindex $sentinels 0] port]
    set counts {while sleep 0.02; do
        port=$(redis-cli -p $1 sentinel get-master-addr-by-name mymaster | tail -n 1)
        echo "$port $(timeout 1 redis-cli -p "$port" -n 5 incr orders)"
    done}
    set application [launch [new_dir] [list -c $counts bash $asked] /dev/null bash]
    try {
        wait_for "the Sentinels to find each other" {
            [string match "OK 3 *" [ask_once $asked SENTINEL CKQUORUM mymaster]]
        } 20000
        # A shell keeps the function of the first block for the last one.
        set functions [lindex [split $copy \n] 0]\n
        run_guide $dir $names $copy$refuse
        # The old primary stands still for so long that the Sentinels replace it.
        set first [lindex $servers 0]
        set last [ask_once [$first port] -n 5 GET orders]
        assert_range 1 1000000 $last
        foreach server $servers {
            wait_for "the last write" {[ask_once [$server port] -n 5 GET orders] >= $last}
        }
        $first pause
        wait_for "a failover" {[primary_named_by $asked] ni [list "" [$first port]]} 40000
        $first resume
        set promoted [primary_named_by $asked]
        wait_for "a write to the promoted replica" {[regexp "$promoted \[0-9N\]" [server_output $application]]}
        run_guide $dir $names $functions$finish
        set script "ports=(0 $ports); sentinels=(0 $sentinel_ports)\n$start$failover"
        set output [run_guide $dir $names "${script}redis-cli -p \$new -n 5 get orders"]
        set told [regexp -all -inline -line {\m[0-9]+$} [server_output $application]]
        assert_match "*world\n[tcl::mathfunc::max {*}$told]" $output
    } finally {
        # A primary that steps down closes its clients, so SHUTDOWN could be lost.
        foreach file [glob -nocomplain $dir/node*/node.pid] {
            catch {exec kill -KILL [string trim [read_file $file]]}
        }
        foreach process [list $application {*}$sentinels] { stop_server $process }
    }
}

# Writes backup.sh of the guide into a new directory, and returns the directory.
proc backup_script_dir {} {
    set dir [new_dir]
    regexp {^(.*\nEND\n)} [lindex [guide_commands cluster] 2] -> commands
    run_guide $dir {} $commands
    return $dir
}

test "guide: a backup is complete although the autopilot moves slots" ours {
    set directives {repl-diskless-sync-delay 0 cluster-replicas-per-shard 0}
    with_cluster 3 $directives {
        set seeds [join [lmap node $::nodes { $node address }] ,]
        # The three moves begin together. With equal speeds, they would also end together.
        foreach node $::nodes speed {1mb 200kb 60kb} {
            $node CONFIG SET cluster-seeds $seeds cluster-slot-migration-max-bandwidth $speed
        }
        set key 0
        set fill [lmap n [lrepeat 3000 ""] { string cat "SET key:[incr key] " [string repeat x 1000] }]
        exec redis-cli -c -p [[node 0] port] << [join $fill \n]
        set joined [add_node [list {*}$directives cluster-seeds $seeds]]
        wait_for "the first move to end and another one to run" {
            [$joined DBSIZE] > 0 && [cluster_field $joined cluster_slot_migration_hidden_keys] > 0
        } 30000
        set dir [backup_script_dir]
        run_guide $dir {} "bash backup.sh [[node 0] address] backup"
        wait_for "the autopilot to go on" {
            [cluster_field $joined cluster_autopilot_state] ne "paused"
        }
    }
    set ports [lmap folder [glob $dir/backup/*] { free_node_port }]
    set names [list target/release/redis-rust $::binary {7000 7001 7002} $ports 7000 [lindex $ports 0]]
    try {
        run_guide $dir $names [lindex [guide_commands cluster] 4]
        wait_for_guide_cluster $ports
        set reads [lmap command $fill { string cat "STRLEN " [lindex $command 1] }]
        set lengths [exec redis-cli -c -p [lindex $ports 0] << [join $reads \n]]
        assert_equal 3000 [regexp -all -line {^1000$} $lengths]
    } finally {
        foreach port $ports { catch {exec redis-cli -p $port SHUTDOWN NOSAVE NOW 2>@1} }
    }
}

# Runs the backup, and `disturbance` after its first snapshot. Checks that the backup fails.
proc assert_backup_fails {disturbance} {
    set dir [backup_script_dir]
    # This redis-cli waits after each snapshot until the file `go` exists.
    write_file $dir/redis-cli "#!/bin/sh\n[auto_execok redis-cli] \"\$@\" || exit
        case \"\$*\" in *--rdb*) touch waits; until \[ -e go \]; do sleep 0.02; done ;; esac"
    file attributes $dir/redis-cli -permissions +x
    set run {cd "$1" && PATH=$1:$PATH exec bash backup.sh "$2" backup 2>&1}
    set backup [launch [new_dir] [list -c $run bash $dir [[node 2] address]] /dev/null bash]
    try {
        wait_for "the first snapshot" {[file exists $dir/waits]} 20000
        uplevel 1 $disturbance
    } finally {
        write_file $dir/go ""
    }
    assert_equal 1 [exit_status $backup 20000]
    assert_match "*THE BACKUP HAS FAILED: the cluster has changed*" [server_output $backup]
    assert {![file exists $dir/backup]}
    assert_no_match paused [cluster_field [node 2] cluster_autopilot_state]
}

test "guide: a backup fails if slots move or a primary is replaced meanwhile" ours {
    with_cluster 3 {repl-diskless-sync-delay 0 cluster-auto-balance yes} {
        lassign $::nodes first second
        assert_backup_fails {
            foreach {from to} [list $first $second $second $first] {
                $from CLUSTER MIGRATESLOTS SLOTSRANGE 0 9 NODE [$to id]
                wait_for "the move" {[owner_of 0] eq $to && [cluster_agrees]} 20000
            }
        }
        assert_backup_fails {
            $second CLUSTER SETSLOT 0 IMPORTING [$first id]
            $second CLUSTER SETSLOT 0 STABLE
        }
        set replica [add_node]
        $replica CLUSTER MEET 127.0.0.1 [$first port]
        wait_for "the replica" {![catch {$replica CLUSTER REPLICATE [$first id]}]}
        wait_for "its copy" {[info_field replication master_link_status $replica] eq "up"} 20000
        assert_backup_fails {
            $replica CLUSTER FAILOVER TAKEOVER
            wait_for "the failover" {[owner_of 0] eq $replica && [cluster_agrees]} 20000
        }
    }
}

# The commands of the guide for a cluster: three nodes are started, joined and used.
# Only the ports and the path of the binary are replaced.

proc wait_for_guide_cluster {ports} {
    foreach port $ports {
        set client [Client new $port]
        wait_for "the cluster" {[string match "*cluster_state:ok*" [$client CLUSTER INFO]]}
        $client destroy
    }
}

test "guide: a cluster of three nodes" ours {
    set dir [new_dir]
    set names [list target/release/redis-rust $::binary]
    set ports {}
    foreach port {7000 7001 7002} {
        lappend ports [free_port]
        lappend names $port [lindex $ports end]
    }
    lassign [guide_commands cluster] create use
    set run {cd "$1" && set -e && eval "$2"}
    try {
        set output [exec timeout 60 bash -c $run bash $dir [string map $names $create] 2>@1]
        assert_match "*All 16384 slots covered*" $output
        wait_for_guide_cluster $ports
        assert_equal OK [exec bash -c $run bash $dir [string map $names $use]]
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
    wait_for "the replicas" {[regexp -all online [ask_once $first INFO replication]] == 2}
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
    lassign [guide_commands high-availability] start failover copy refuse finish
    set asked [dict get [lindex $sentinels 0] port]
    set counts {while sleep 0.02; do
        port=$(redis-cli -p $1 sentinel get-master-addr-by-name mymaster | tail -n 1)
        echo "$port $(timeout 1 redis-cli -p "$port" -n 5 incr orders)"
    done}
    set application [launch [new_dir] [list -c $counts bash $asked] /dev/null bash]
    try {
        wait_for "the Sentinels to find each other" {
            [string match "OK 3 *" [ask_once $asked SENTINEL CKQUORUM mymaster]]
        }
        wait_for "the first order" {[regexp -line {^\d+ \d+$} [server_output $application]]}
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
        wait_for "a write to the promoted replica" {[regexp "$promoted \[0-9N\]" [server_output $application]]} 5000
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

test "guide: a backup of a cluster is restored into the cluster and into one server" ours {
    set dir [new_dir]
    lassign [guide_commands backup] link save series restore select merge files
    set standalone [free_port]
    with_cluster 1 [list standalone-port $standalone] {
        foreach key {hello celery user:1} { [node 0] SET $key world }
        set names [list {$PWD/target/release/redis-rust} [file normalize $::binary] \
            7000 [[node 0] port] 6380 $standalone]
        assert_match "*Saved backup *Saved backups/*" [run_guide $dir $names $link$save$series]
        [node 0] FLUSHALL
        run_guide $dir $names $restore
        assert_equal world [[node 0] GET hello]

        [node 0] FLUSHALL
        run_guide $dir $names $select$merge
        assert_equal user:1 [ask_once $standalone KEYS *]
        assert_equal celery [ask_once $standalone -n 1 KEYS *]
    }
    set server [start_peer ours]
    run_guide $dir [list 6379 [$server port]] $files
    assert_equal world [$server GET hello]
}

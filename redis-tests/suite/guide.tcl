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
    set names [list target/release/redis-rust $::binary]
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
    for {set port 7000} {$port <= 7007} {incr port} {
        lappend ports [free_port]
        lappend names $port [lindex $ports end]
    }
    set script [string map $names [join [guide_commands autopilot] \n]]
    try {
        set output [exec timeout 90 bash -c {cd "$1" && set -e && eval "$2"} bash [new_dir] $script 2>@1]
        assert_match "OK\n*a new shard*slots (*OK\nOK\nworld\nmoves*" $output
    } finally {
        foreach port $ports { catch {exec redis-cli -p $port SHUTDOWN NOSAVE NOW 2>@1} }
    }
}

test "guide: a failover group takes the data of a server, and fails over" ours {
    set dir [new_dir]
    set old [start_server {repl-diskless-sync-delay 0}]
    set names [list target/release/redis-rust $::binary 6379 [dict get $old port] \
        {--appendonly yes} {--appendonly yes --repl-diskless-sync-delay 0}]
    lassign {} ports sentinel_ports
    foreach n {1 2 3} {
        lappend ports [free_port]
        lappend sentinel_ports [free_port]
        lappend names 2700$n [lindex $sentinel_ports end] 700$n [lindex $ports end]
    }
    lappend names {2700$n} {${sentinels[n]}} {700$n} {${ports[n]}}
    lassign [guide_commands group] start failover copy pause
    set script "cd $dir; ports=(0 $ports); sentinels=(0 $sentinel_ports)\n"
    append script [string map $names $copy$pause$start$failover]
    try {
        exec redis-cli -p [dict get $old port] -n 5 SET old data
        append script {redis-cli -p "$new" -n 5 get old}
        assert_match "*world\ndata" [exec timeout 60 bash -e -c $script 2>@1]
    } finally {
        # A primary that steps down closes its clients, so SHUTDOWN could be lost.
        foreach file [glob -nocomplain $dir/node*/node.pid] {
            catch {exec kill -KILL [string trim [read_file $file]]}
        }
        stop_server $old
    }
}

# The process: listening sockets, start, log, shutdown and crashes.

# The beginning of each line of the server log.
set ::log_line {^[0-9]+:[XCSM] [0-9]{2} [A-Z][a-z]{2} [0-9]{4} [0-9:.]{12} [.\-*#] }

test "a start is logged" {
    set server [start_server]
    set log [read_file [dict get $server log]]
    foreach text {"oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo" "Redis version=7.?.*pid=*just started"
            "Configuration loaded" "Server initialized" "Ready to accept connections tcp"} {
        assert_match "*$text*" $log
    }
    set lines [lsearch -all -inline [split $log \n] "[dict get $server pid]:*"]
    assert {[llength $lines] >= 4}
    foreach line $lines {
        if {![regexp $::log_line $line]} { fail "log line: $line" }
    }
    stop_server $server
}

test "SIGTERM and SIGINT stop the server, and are logged" {
    foreach name {TERM INT} {
        set server [start_server]
        signal $server $name
        assert_equal 0 [exit_status $server]
        set log [read_file [dict get $server log]]
        assert_match "*Received SIG$name scheduling shutdown...*" $log
        assert_match "*User requested shutdown...*Redis is now ready to exit, bye bye...*" $log
    }
}

test "SHUTDOWN closes connections and exits" {
    set server [start_server]
    lappend ::servers $server
    set client [connect]
    set ::servers [lrange $::servers 0 end-1]
    assert_error "ERR syntax error" {$client SHUTDOWN NOPE}
    assert_error "ERR No shutdown in progress." {$client SHUTDOWN ABORT}
    $client send SHUTDOWN NOSAVE
    assert {[$client closed]}
    assert_equal 0 [exit_status $server]
}

test "a crash leaves a report" {
    foreach name {SEGV ABRT} {
        set server [start_server {crash-memcheck-enabled no}]
        signal $server $name
        exit_status $server
        set log [server_output $server]
        assert_match "*=== REDIS BUG REPORT START*crashed by signal*" $log
        assert_match "*INFO OUTPUT*redis_version:7.?.*" $log
        assert_match "*=== REDIS BUG REPORT END*" $log
    }
}

test "DEBUG SEGFAULT and DEBUG PANIC crash the server" {
    foreach command {SEGFAULT PANIC} {
        set server [start_server {crash-memcheck-enabled no}]
        lappend ::servers $server
        catch {[connect] DEBUG $command}
        set ::servers [lrange $::servers 0 end-1]
        assert {[exit_status $server] ne "0"}
        assert_match "*REDIS BUG REPORT START*" [server_output $server]
    }
}

test "log level and log file" {
    set file $::tmp/the.log
    set server [start_server [list logfile $file loglevel warning]]
    lappend ::servers $server
    set client [connect]
    set ::servers [lrange $::servers 0 end-1]
    assert_equal "" [read_file [dict get $server log]]
    assert_no_match "*Server initialized*" [read_file $file]
    $client CONFIG SET loglevel verbose
    $client DEBUG LOG "a line of ours"
    wait_for "the line" {[string match "*DEBUG LOG: a line of ours*" [read_file $file]]}
    stop_server $server
}

test "pid file and daemon" {
    set dir [new_dir]
    set port [free_port]
    set server [launch $dir [concat [default_arguments $port $dir] \
        [list --daemonize yes --pidfile $dir/pid --logfile $dir/daemon.log]]]
    assert_equal 0 [exit_status $server]
    wait_for "the pid file" {[file exists $dir/pid] && [string trim [read_file $dir/pid]] ne ""}
    set pid [string trim [read_file $dir/pid]]
    wait_for "the daemon" {![catch {Client new $port} client]}
    assert_equal $pid [info_field server process_id $client]
    exec kill -TERM $pid
    wait_for "the pid file to be deleted" {![file exists $dir/pid]}
    $client destroy
}

test "a Unix socket with its permissions, and no port" {
    set socket $::tmp/socket
    set dir [new_dir]
    set server [launch $dir [list --port 0 --dir $dir --save "" --unixsocket $socket --unixsocketperm 700]]
    wait_for "the socket" {![catch {exec redis-cli -s $socket PING} reply] && $reply eq "PONG"}
    assert_match "*700" [file attributes $socket -permissions]
    assert_match "*addr=$socket:0 laddr=$socket:0*flags=U*" [exec redis-cli -s $socket CLIENT INFO]
    assert_match "*accept connections unix*" [read_file [dict get $server log]]
    signal $server TERM
    assert_equal 0 [exit_status $server]
    assert {![file exists $socket]}
}

# An address of this machine other than the loopback interface, or an empty string.
proc outside_address {} {
    if {[catch {exec hostname -I} addresses]} { return "" }
    return [lindex [lsearch -all -inline -not $addresses *:*] 0]
}

test "protected mode refuses other machines while no password is set" {
    set address [outside_address]
    if {$address eq ""} { skip "no address but the loopback" }
    set server [start_server {bind "* -::*"}]
    set client [Client new [dict get $server port] $address]
    assert_error "DENIED Redis is running in protected mode*" {$client recv}
    $client destroy
    set local [Client new [dict get $server port]]
    $local CONFIG SET protected-mode no
    set client [Client new [dict get $server port] $address]
    assert_equal PONG [$client PING]
    $client destroy
    $local CONFIG SET protected-mode yes requirepass secret
    set client [Client new [dict get $server port] $address]
    assert_error "NOAUTH *" {$client PING}
    $client destroy
    $local destroy
    stop_server $server
}

test "the listening addresses can change" {
    set server [start_server]
    set port [dict get $server port]
    set client [Client new $port]
    assert_equal OK [$client CONFIG SET bind 127.0.0.2]
    set other [Client new $port 127.0.0.2]
    assert_equal PONG [$other PING]
    assert {[catch {Client new $port 127.0.0.1}]}
    assert_error "ERR CONFIG SET failed*Failed to bind to specified addresses." {
        $client CONFIG SET bind 203.0.113.1
    }
    assert_equal PONG [$other PING]
    $client destroy
    $other destroy
    stop_server $server
}

test "IPv6" {
    if {![file exists /proc/net/if_inet6] || [string trim [read_file /proc/net/if_inet6]] eq ""} {
        skip "no IPv6"
    }
    set server [start_server {bind "127.0.0.1 ::1"}]
    set client [Client new [dict get $server port] ::1]
    assert_match "*addr=\\\[::1\\\]:*" [$client CLIENT INFO]
    $client destroy
    stop_server $server
}

# The words before a command that run it as a user without rights.
set ::nobody {setpriv --reuid 65534 --regid 65534 --clear-groups --bounding-set -all --inh-caps -all}

proc need_nobody {} {
    if {[catch {exec {*}$::nobody $::binary --version}]} { skip "cannot run the server as another user" }
}

# Runs the server as this user. `before` is a command that prepares the environment.
proc launch_as_nobody {dir arguments before} {
    set rest [concat [lrange $before 1 end] $::nobody $::binary $arguments]
    return [launch $dir $rest /dev/null [lindex $before 0]]
}

test "the limit of open files lowers maxclients" {
    need_nobody
    set dir [new_dir]
    set port [free_port]
    set arguments [default_arguments $port /]
    set server [launch_as_nobody $dir $arguments {prlimit --nofile=32:32}]
    assert_equal 1 [exit_status $server]
    assert_match "*'ulimit -n' of 32 is not enough*" [server_output $server]
    set server [launch_as_nobody $dir $arguments {prlimit --nofile=1024:1024}]
    dict set server port $port
    assert {[wait_until_up $server]}
    set client [Client new $port]
    assert_equal {maxclients 992} [$client CONFIG GET maxclients]
    assert_error "*the specified number of clients, try with 992" {
        $client CONFIG SET maxclients 20000
    }
    $client destroy
    stop_server $server
}

test "health checks work while clients and HTTP connections are at their limits" ours {
    need_nobody
    set dir [new_dir]
    set port [free_port]
    set http_port [free_port]
    set arguments [list {*}[default_arguments $port /] \
        --maxclients 20 --http-port $http_port]
    set server [launch_as_nobody $dir $arguments {prlimit --nofile=40:1024}]
    dict set server port $port
    assert {[wait_until_up $server]}
    set channels [lmap to [concat [lrepeat 20 $port] [lrepeat 64 $http_port]] {
        socket 127.0.0.1 $to
    }]
    try {
        # Both the newest and the oldest HTTP connection must get a response.
        foreach index {end 20} {
            set channel [lindex $channels $index]
            puts $channel "GET /livez HTTP/1.1\nHost: test\n"
            flush $channel
            assert_match "HTTP/1.1 200*" [gets $channel]
        }
    } finally {
        foreach channel $channels {close $channel}
        stop_server $server
    }
}

test "the server needs no rights on the parent directory" {
    need_nobody
    set dir [new_dir]
    file mkdir $dir/closed/data
    file attributes $dir/closed/data -owner nobody
    file attributes $dir/closed -permissions 0700
    set port [free_port]
    set arguments [list --port $port --bind 127.0.0.1 --dir ./]
    set server [launch_as_nobody $dir $arguments [list env -C $dir/closed/data]]
    dict set server port $port
    assert {[wait_until_up $server]}
    set client [Client new $port]
    assert_equal OK [$client SAVE]
    assert {[file exists $dir/closed/data/dump.rdb]}
    $client destroy
    stop_server $server
}

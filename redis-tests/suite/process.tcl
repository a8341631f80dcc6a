# The process on a real machine: its sockets, and an unprivileged user.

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

# The words before a command that run it as an unprivileged user.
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

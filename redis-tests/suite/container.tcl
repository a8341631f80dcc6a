# The program as the only file of a container, without Docker: an empty and read-only root
# directory, own namespaces, process 1, a user without rights or name, and no /proc, /dev or /tmp.
# Only root can make such a container.

# Mounts the root directory $1 and the volume $2, or an empty volume of $2 bytes. The program
# replaces the shell, so it is process 1.
set ::enter {
    set -e
    root=$1 volume=$2; shift 2
    mount --bind "$root" "$root"
    mount -o remount,bind,ro "$root"
    case $volume in
        /*) mount --bind "$volume" "$root/data" ;;
        *) mount -t tmpfs -o "size=$volume,uid=10001,mode=700" none "$root/data" ;;
    esac
    exec chroot --userspec=10001:10001 "$root" /redis-rust "$@"
}

set ::unshare {unshare --mount --pid --ipc --uts --fork --kill-child}

# Makes a root directory with the program and an empty folder for the volume. A program that is not
# static also needs its libraries.
proc new_root {} {
    if {[catch {exec {*}$::unshare mount -t tmpfs none /mnt 2>@1} output]} {
        skip "containers need root and the right to mount: $output"
    }
    set root [new_dir]
    file mkdir $root/data
    exec strip -o $root/redis-rust $::binary
    catch {exec ldd $::binary} libraries
    foreach library [regexp -all -inline {/\S+} $libraries] {
        if {![file exists $library]} continue
        file mkdir $root[file dirname $library]
        file copy [exec readlink -f $library] $root$library
    }
    return $root
}

proc new_volume {} {
    set volume [new_dir]
    exec chown 10001:10001 $volume
    return $volume
}

# Starts a container. Waits until the node answers at this address. The result is that
# of `launch`.
proc start_container {root volume address port arguments} {
    # All containers share the network of the test, so each node gets its own address here. A real
    # container has its own network.
    set options [list --dir /data --maxmemory 80% --protected-mode no --port $port \
        --bind $address --bind-source-addr $address]
    set shell [list {*}[lrange $::unshare 1 end] sh -c $::enter sh $root $volume {*}$options]
    set server [launch [new_dir] [concat $shell $arguments] /dev/null unshare]
    wait_for "the container to answer" {
        [process_ended $server] || ![catch {exec redis-cli -h $address -p $port PING} output]
    } 10000
    if {[process_ended $server]} { fail "the container ended: [server_output $server]" }
    return $server
}

# Sends a signal to process 1 of the container.
proc signal_node {server name} {
    set unshare [dict get $server pid]
    exec kill -$name {*}[read_file /proc/$unshare/task/$unshare/children]
}

# The kernel does not end a process with its parent if it has changed its user.
proc stop_container {server} {
    catch {signal_node $server KILL}
    stop_server $server
}

# Ends a container as Kubernetes does. Returns the exit code.
proc end_container {server} {
    signal_node $server TERM
    return [exit_status $server]
}

proc http_status {address port path} {
    set channel [socket $address $port]
    fconfigure $channel -translation crlf
    puts $channel "GET $path HTTP/1.1\nHost: test\nConnection: close\n"
    flush $channel
    set line [gets $channel]
    close $channel
    return [lindex $line 1]
}

test "a container with nothing but the program keeps its data" ours {
    set root [new_root]
    set volume [new_volume]
    foreach round {1 2 3} {
        # Each start has another address.
        set address 127.0.0.$round
        set ports [list [free_port] [free_port]]
        set server [start_container $root $volume $address [lindex $ports 0] \
            [list --appendonly yes --http-port [lindex $ports 1]]]
        try {
            set cli [list exec redis-cli -h $address -p [lindex $ports 0]]
            assert_equal $round [{*}$cli INCR starts]
            assert_match "*process_id:1\n*" [{*}$cli INFO server]
            assert_equal "hello" [{*}$cli EVAL {return redis.call('ECHO', 'hello')} 0]
            assert_equal 200 [http_status $address [lindex $ports 1] /livez]
            assert_equal 200 [http_status $address [lindex $ports 1] /readyz]
            assert_equal 0 [end_container $server]
        } finally { stop_container $server }
    }
}

test "a container with a full volume goes on reading" ours {
    set root [new_root]
    set port [free_port]
    set server [start_container $root 3m 127.0.0.1 $port {--appendonly yes}]
    try {
        set cli [list exec redis-cli -p $port]
        {*}$cli SET key value
        # The reply to the write that does not fit waits for room.
        set write [list exec timeout 1 redis-cli -p $port SET big [string repeat x 100000]]
        wait_for "the volume to be full" {
            ![catch {{*}$write} output] && [string match "MISCONF*" $output]
        } 20000
        assert_equal value [{*}$cli GET key]
        assert_match "MISCONF*" [{*}$cli SET key other]
    } finally { stop_container $server }
}

# The options of a pod of the StatefulSet in the guide.
proc stateful_set_options {pod} {
    set text [read_file [file dirname $::here]/../src/guide/containers.md]
    if {![regexp {\n +args: \[([^\]]*)\]} $text all items]} { fail "no args in the guide" }
    return [string map [list , "" \" "" \$(POD) $pod 8080 [free_port]] $items]
}

# Writes a hosts file with the address and the name of each pod. In Kubernetes, the DNS knows these
# names.
proc name_pods {root addresses} {
    file mkdir $root/etc
    set hosts ""
    foreach address $addresses { append hosts "$address redis-[incr number].redis\n" }
    write_file $root/etc/hosts $hosts
    write_file $root/etc/nsswitch.conf "hosts: files\n"
}

proc wait_for_node {address port {timeout_ms 20000}} {
    wait_for "the cluster at $address" {
        [string match "*cluster_state:ok*" [exec redis-cli -h $address -p $port CLUSTER INFO]]
    } $timeout_ms
}

test "guide: the nodes of a StatefulSet find each other after a restart" ours {
    set root [new_root]
    set port [free_port]
    set servers {}
    set volumes [list [new_volume] [new_volume] [new_volume]]
    try {
        set addresses {127.0.1.1 127.0.1.2 127.0.1.3}
        name_pods $root $addresses
        foreach volume $volumes address $addresses {
            set options [stateful_set_options redis-[incr pod]]
            lappend arguments $options
            lappend servers [start_container $root $volume $address $port $options]
        }
        set nodes [lmap address $addresses { string cat $address:$port }]
        set output [exec redis-cli --cluster create {*}$nodes --cluster-yes 2>@1]
        assert_match "*All 16384 slots covered*" $output
        foreach address $addresses { wait_for_node $address $port }
        assert_equal OK [exec redis-cli -c -h 127.0.1.1 -p $port SET key value]
        # Each node restarts with another address, while the others serve.
        foreach index {0 1 2} volume $volumes options $arguments {
            assert_equal 0 [end_container [lindex $servers $index]]
            set address 127.0.1.1$index
            lset servers $index [start_container $root $volume $address $port $options]
            wait_for_node $address $port
        }
        # All nodes restart with other addresses at once.
        foreach server $servers { signal_node $server TERM }
        foreach server $servers { assert_equal 0 [exit_status $server] }
        set addresses {127.0.1.21 127.0.1.22 127.0.1.23}
        name_pods $root $addresses
        set servers [lmap volume $volumes address $addresses options $arguments {
            start_container $root $volume $address $port $options
        }]
        # The limit of 10 seconds is less than the node timeout.
        foreach address $addresses { wait_for_node $address $port 10000 }
        wait_for "the key" {
            ![catch {exec redis-cli -c -h 127.0.1.21 -p $port GET key} output] && $output eq "value"
        } 20000
    } finally { foreach server $servers { stop_container $server } }
}

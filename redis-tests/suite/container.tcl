# The image of .docker/Dockerfile, without Docker: a read-only root directory with nothing but the
# program and its links, own namespaces, process 1, a user without a name, and no /proc, /dev or
# /tmp. Only root can make such a container. redis-tests/containers/ tests the clusters and groups
# of .docker/ on real Kubernetes and Compose.

proc docker_file {name} { return [read_file [file dirname $::here]/../.docker/$name] }

# The first group of a pattern in the Dockerfile.
proc in_dockerfile {pattern} {
    if {![regexp $pattern [docker_file Dockerfile] all found]} { fail "no $pattern" }
    return $found
}

# The words of a list in JSON or YAML, without its brackets.
proc words_of {items} { return [string map [list , "" \" ""] $items] }

# The command that runs a program with the environment of the image.
proc image_environment {} {
    return [list /usr/bin/env -i PATH=/usr/local/bin \
        REDIS_RUST_DEFAULTS=[in_dockerfile {\nENV REDIS_RUST_DEFAULTS="([^"]*)"}]]
}

# Mounts the root directory $1 and the volume $2, or an empty volume of $2 bytes. The remaining
# arguments replace the shell, so they run as process 1.
set ::enter {
    set -e
    root=$1 volume=$2; shift 2
    mount --bind "$root" "$root"
    mount -o remount,bind,ro "$root"
    case $volume in
        /*) mount --bind "$volume" "$root/data" ;;
        *) mount -t tmpfs -o "size=$volume,uid=999,mode=700" none "$root/data" ;;
    esac
    exec "$@"
}

set ::unshare {unshare --mount --pid --ipc --uts --fork --kill-child}

# Makes the root directory of the image. A program that is not static also needs its libraries.
proc new_root {} {
    if {[catch {exec {*}$::unshare mount -t tmpfs none /mnt 2>@1} output]} {
        skip "containers need root and the right to mount: $output"
    }
    set root [new_dir]
    file mkdir $root/data $root/etc $root/usr/local/bin
    exec strip -o $root/usr/local/bin/redis-rust $::binary
    foreach name [regexp -all -inline {[\w.-]+} [in_dockerfile {for name in ([^;]*);}]] {
        exec ln -s redis-rust $root/usr/local/bin/$name
    }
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
    exec chown 999:999 $volume
    return $volume
}

# The arguments of `unshare` that run a command through the entry point of the image. `options` are
# for the change of the root directory, and `variables` are added to the environment.
proc container_arguments {root volume options variables command} {
    if {$command eq ""} { set command [words_of [in_dockerfile {\nCMD \[([^\]]*)\]}]] }
    return [list {*}[lrange $::unshare 1 end] sh -c $::enter sh $root $volume \
        {*}[image_environment] {*}$variables [auto_execok unshare] --root $root \
        --wd [in_dockerfile {\nWORKDIR (\S+)}] {*}$options \
        {*}[words_of [in_dockerfile {\nENTRYPOINT \[([^\]]*)\]}]] {*}$command]
}

proc wait_for_container {server ping} {
    wait_for "the container to answer" {[process_ended $server] || ![catch $ping]}
    if {[process_ended $server]} { fail "the container ended: [server_output $server]" }
    return $server
}

# Starts a container without root, as Kubernetes does. Waits until the node answers at this address.
# The result is that of `launch`.
proc start_container {root volume address port arguments} {
    # These containers share the network of the test, so each node gets its own address.
    set command [list --port $port --bind $address --bind-source-addr $address {*}$arguments]
    set all [container_arguments $root $volume {--setuid 999 --setgid 999} {} $command]
    set server [launch [new_dir] $all /dev/null unshare]
    return [wait_for_container $server [list exec redis-cli -e -h $address -p $port PING]]
}

# Runs `body` while a container runs as with `docker run`: as root, and with a network of its own.
# Inside `body`, `docker_exec` runs a program in the container.
proc docker_run {root volume variables command body} {
    set network {
        PATH=$PATH:/usr/sbin:/sbin
        ip link set lo up && ip address add 10.0.0.2/32 dev lo && exec unshare "$@"
    }
    set all [container_arguments $root $volume {} $variables $command]
    set ::container [launch [new_dir] [list --net sh -c $network sh {*}$all] /dev/null unshare]
    try {
        wait_for_container $::container {
            if {[string match LOADING* [docker_exec redis-cli ping]]} { error loading }
        }
        uplevel 1 $body
        assert_equal 0 [end_container $::container]
    } finally { stop_container $::container }
}

# The ID that process 1 of a container has outside of the container.
proc first_process {server} {
    set unshare [dict get $server pid]
    return [lindex [read_file /proc/$unshare/task/$unshare/children] 0]
}

proc docker_exec {args} {
    set process [first_process $::container]
    # Until the container is complete, the command would run on this machine.
    if {![file exists /proc/$process/root/usr/local/bin/docker-entrypoint.sh] ||
        [file exists /proc/$process/root/proc]} { error "the container is not complete" }
    exec {*}[image_environment] [auto_execok nsenter] --target $process --mount --net --pid \
        --root --wd {*}$args < /dev/null 2>@1
}

# Sends a signal to process 1 of the container.
proc signal_node {server name} {
    exec kill -$name [first_process $server]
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

test "the commands of the official images start a node" ours {
    set root [new_root]
    write_file $root/etc/redis.conf "appendonly yes\ndir ./\n"
    foreach {command appendonly} {
        {} no
        {--appendonly yes} yes
        {redis-server --appendonly yes} yes
        {valkey-server --appendonly yes} yes
        {redis-server /etc/redis.conf} yes
        {valkey-server /etc/redis.conf --appendonly no} no
        {/etc/redis.conf} yes
    } {
        docker_run $root [new_volume] {} $command {
            assert_equal "appendonly\n$appendonly" [docker_exec redis-cli config get appendonly]
            assert_equal "dir\n/data" [docker_exec valkey-cli config get dir]
            # This address is not a loopback address, so protected mode would refuse the client.
            assert_equal PONG [docker_exec redis-cli -h 10.0.0.2 ping]
        }
    }
}

test "a file overrides the defaults of the image, and Valkey's variable adds arguments" ours {
    set root [new_root]
    write_file $root/etc/redis.conf "protected-mode yes\nmaxmemory 0\n"
    docker_run $root [new_volume] {} /etc/redis.conf {
        assert_equal "maxmemory\n0" [docker_exec redis-cli config get maxmemory]
        catch {docker_exec redis-cli -h 10.0.0.2 ping} output
        assert_match "DENIED*" $output
    }
    docker_run $root [new_volume] {{VALKEY_EXTRA_FLAGS=--requirepass secret}} {} {
        assert_match "NOAUTH*" [docker_exec valkey-cli ping]
        assert_equal PONG [docker_exec valkey-cli --no-auth-warning -a secret ping]
    }
}

test "the service of Compose takes over a volume of root, and passes its health check" ours {
    set root [new_root]
    set volume [new_dir]
    regexp {command: \[([^\]]*)\].*test: \[CMD, ([^\]]*)\]} [docker_file compose.yaml] all command check
    foreach round {1 2} {
        exec chown -hR 0:0 $volume
        docker_run $root $volume {} [words_of $command] {
            assert_equal PONG [docker_exec {*}[words_of $check]]
            assert_equal $round [docker_exec redis-cli incr starts]
            set status [read_file /proc/[first_process $::container]/status]
            assert_match "*Uid:\t999\t999\t999\t999\nGid:\t999\t999\t999\t999\n*" $status
        }
        assert_equal "999 600" [exec stat -c "%u %a" $volume/dump.rdb]
    }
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

test "a container ends after a SIGTERM that comes while it starts" ours {
    set root [new_root]
    set volume [new_volume]
    # The node waits for its configuration as long as this pipe is open.
    exec mkfifo $volume/slow.conf
    set pipe [open $volume/slow.conf RDWR]
    set command [list /data/slow.conf --port [free_port] --bind 127.0.0.1]
    set server [launch [new_dir] [container_arguments $root $volume {} {} $command] /dev/null unshare]
    try {
        wait_for "the node to open its configuration" {
            ![catch {exec ls -l /proc/[first_process $server]/fd} files] &&
            [string match */data/slow.conf* $files]
        }
        signal_node $server TERM
        close $pipe
        assert_equal 0 [exit_status $server]
    } finally { stop_container $server }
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
        }
        assert_equal value [{*}$cli GET key]
        assert_match "MISCONF*" [{*}$cli SET key other]
    } finally { stop_container $server }
}

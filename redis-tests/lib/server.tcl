# Servers of the suite. Each server has its own directory and a free port. It is killed when its
# block ends.

set ::binary $::env(REDIS_RUST_BINARY)
# Running servers, the innermost last. A server is a dict of pid, port, dir, log, errors, channel.
set ::servers {}
set ::server_count 0

# Ports come in blocks, below the range that systems use for outgoing connections. A run reserves a
# block: until the run ends, it listens on the first port. So several runs never share a port.
set ::block_size 100
set ::first_block 11000
set ::blocks 99

proc claim_ports {} {
    for {set try 0} {$try < $::blocks} {incr try} {
        set base [expr {$::first_block + ([pid] + $try) % $::blocks * $::block_size}]
        if {![catch {socket -server refuse -myaddr 127.0.0.1 $base} ::block_claim]} {
            set ::block_base $base
            set ::block_at 0
            return
        }
    }
    error "no block of free ports"
}

# Closes a connection to a port that is only reserved.
proc refuse {channel args} { close $channel }

proc free_port {} {
    if {![info exists ::block_base]} claim_ports
    for {set try 1} {$try < $::block_size} {incr try} {
        set ::block_at [expr {$::block_at % ($::block_size - 1) + 1}]
        set port [expr {$::block_base + $::block_at}]
        if {![catch {socket -server refuse -myaddr 127.0.0.1 $port} listener]} {
            close $listener
            return $port
        }
    }
    error "all ports from $::block_base on are taken"
}

proc new_dir {} {
    set dir $::tmp/server.[incr ::server_count]
    file mkdir $dir
    return $dir
}

proc read_file {path} {
    set fd [open $path]
    fconfigure $fd -translation binary
    set data [read $fd]
    close $fd
    return $data
}

proc write_file {path text} {
    set fd [open $path w]
    puts -nonewline $fd $text
    close $fd
}

# Starts a process with these arguments and does not wait for it. Closing the channel returns the
# exit status.
proc launch {dir arguments {input /dev/null} {program ""}} {
    if {$program eq ""} { set program $::binary }
    set log $dir/log
    set errors $dir/errors
    set shell {in=$1 out=$2 err=$3; shift 3; exec "$@" <"$in" >"$out" 2>"$err"}
    close [open $log w]
    close [open $errors w]
    set channel [open [list | sh -c $shell sh $input $log $errors $program {*}$arguments] r]
    return [dict create pid [pid $channel] dir $dir log $log errors $errors channel $channel]
}

# Returns the default command line options. Later options override them.
proc default_arguments {port dir} {
    return [list --port $port --bind 127.0.0.1 --dir $dir --save "" \
        --enable-debug-command yes --enable-protected-configs yes]
}

proc start_server {{directives {}}} {
    for {set try 0} {$try < 5} {incr try} {
        set port [free_port]
        set dir [new_dir]
        set arguments [default_arguments $port $dir]
        foreach {name value} $directives { lappend arguments --$name $value }
        set server [launch $dir $arguments]
        dict set server port $port
        if {[wait_until_up $server]} { return $server }
        set output [server_output $server]
        stop_server $server
        if {![string match -nocase "*address already in use*" $output]} break
    }
    error "server did not start: $output"
}

proc wait_until_up {server} {
    set deadline [expr {[clock milliseconds] + 10000}]
    while {[clock milliseconds] < $deadline} {
        if {[process_ended $server]} { return 0 }
        if {![catch {Client new [dict get $server port]} client]} {
            set answered [catch {$client PING} reply]
            $client destroy
            if {!$answered || [string match "NOAUTH*" $reply]} { return 1 }
        }
        after 5
    }
    return 0
}

# A process that has ended remains a zombie until its channel is closed.
proc process_ended {server} {
    if {[catch {read_file /proc/[dict get $server pid]/stat} stat]} { return 1 }
    return [regexp {\) [ZX] } $stat]
}

proc server_output {server} {
    return [read_file [dict get $server log]][read_file [dict get $server errors]]
}

proc signal {server name} {
    catch {exec kill -$name [dict get $server pid]}
}

# Waits until the process ends. Returns its exit code, or the name of the signal that killed it.
proc exit_status {server {timeout_ms 10000}} {
    wait_for "the server to exit" {[process_ended $server]} $timeout_ms
    return [reap $server]
}

proc reap {server} {
    if {![catch {close [dict get $server channel]} message options]} { return 0 }
    lassign [dict get $options -errorcode] kind - detail
    return [expr {$kind in {CHILDSTATUS CHILDKILLED} ? $detail : $message}]
}

proc stop_server {server} {
    if {![process_ended $server]} {
        signal $server CONT
        signal $server KILL
        catch {wait_for "the server to end" {[process_ended $server]} 5000}
    }
    catch {reap $server}
}

# Runs `body` with a new server. In `body`, `srv FIELD` returns a field of the innermost server.
proc with_server {directives body} {
    set server [start_server $directives]
    lappend ::servers $server
    set failed [catch {uplevel 1 $body} message options]
    set ::servers [lrange $::servers 0 end-1]
    stop_server $server
    if {$failed == 1} { return -options $options $message }
}

proc srv {field} { dict get [lindex $::servers end] $field }

# Another connection to the innermost server. It is closed when the test ends.
proc connect {} {
    set client [Client new [srv port]]
    lappend ::clients $client
    return $client
}

# Sends a command with the client of the running test.
proc r {args} { $::client {*}$args }

# A field of INFO, or an empty string if it is missing.
proc info_field {section field {client ""}} {
    if {$client eq ""} { set client $::client }
    foreach line [split [$client INFO $section] "\n"] {
        set line [string trimright $line "\r"]
        if {[string match "$field:*" $line]} {
            return [string range $line [string length $field]+1 end]
        }
    }
    return ""
}

# Runs redis-cli against the innermost server. Returns its output, standard error included.
proc cli {args} {
    exec redis-cli -p [srv port] {*}$args < /dev/null 2>@1
}

# The shell commands in a chapter of the guide, one item for each block.
proc guide_commands {chapter} {
    set text [read_file [file dirname $::here]/../src/guide/$chapter.md]
    set blocks {}
    foreach {all block} [regexp -all -inline {```sh\n(.*?)```} $text] {
        lappend blocks $block
    }
    return $blocks
}

# The directory of cargo's results.
proc target_dir {} {
    set target [expr {[info exists ::env(CARGO_TARGET_DIR)] ? $::env(CARGO_TARGET_DIR) : "target"}]
    return [file join [file dirname [file dirname $::here]] $target]
}

# Builds a binary of one of the Rust packages in redis-tests, if needed. Returns its path.
proc program {package name} {
    set root [file dirname [file dirname $::here]]
    exec cargo build --quiet --manifest-path $root/Cargo.toml -p $package --bin $name 2>@stderr
    return [file join [target_dir] debug $name]
}

# Installs the Python packages that redis-tests/programs/NAME.txt lists, if needed. Returns the
# directory for Python's import path. Several runs may install the packages at the same time. Then
# the first result is used.
proc python_packages {name} {
    set root [file dirname [file dirname $::here]]
    set wanted $root/redis-tests/programs/$name.txt
    set mark [string trim [regsub -all {[^a-zA-Z0-9.]+} [read_file $wanted] -] -]
    set dir [file join [target_dir] redis-tests python-$mark]
    if {[file isdirectory $dir]} { return $dir }
    set new $dir.[pid]
    file mkdir [file dirname $dir]
    set failed [catch {
        exec python3 -m pip install --quiet --disable-pip-version-check --no-cache-dir \
            --target $new --requirement $wanted < /dev/null 2>@1
    } output]
    # Warnings alone do not count as a failure.
    if {$failed && [lindex $::errorCode 0] eq "CHILDSTATUS"} {
        file delete -force $new
        error "cannot install [string trim [read_file $wanted]] from the package index: it must be\
            reachable, and python3 and pip installed, e.g. apt-get install python3 python3-pip.\
            pip reports: $output"
    }
    if {[catch {file rename $new $dir}]} { file delete -force $new }
    return $dir
}

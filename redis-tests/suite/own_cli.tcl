# The binary under the name redis-cli. Its output and its exit code are those of the real redis-cli.

set ::own_cli [new_dir]/redis-cli
exec ln -s [file normalize $::binary] $::own_cli

# Runs a line of the shell in which `cli` is a client. Returns standard output, standard error and
# the exit code.
proc outcome {client line} {
    set errors [file dirname $::own_cli]/errors
    set script "cli() { \"\$CLIENT\" -p \"\$PORT\" \"\$@\"; }\n($line) 2>$errors; echo \"exit \$?\"; cat $errors"
    return [exec env CLIENT=$client PORT=$::cli_port timeout 20 sh -c $script < /dev/null]
}

# Each line must have the same outcome with both clients.
proc assert_same_outcomes {port lines} {
    set ::cli_port $port
    foreach line [split [string trim $lines] \n] {
        set line [string trim $line]
        assert_equal "$line\n[outcome [auto_execok redis-cli] $line]" "$line\n[outcome $::own_cli $line]"
    }
}

set socket [new_dir]/socket

with_server [list unixsocket $socket] {
    test "replies look the same in a pipe and on a terminal" ours {
        r SET key "a \"b\"\n\x00\xff"
        r RPUSH list {*}[lrepeat 11 x]
        r XADD stream 1-1 a 1
        r XADD stream 2-1 b 2 c 3
        r XGROUP CREATE stream group 0
        set commands {
            ping "get key" "get none" "strlen key" get nosuch "mget key none" "lrange list 0 -1"
            "lrange none 0 -1" "smembers none" "hgetall none" "xrange stream - +" "info modules"
            "xinfo stream stream full" "xread streams stream 0" "latency doctor" "cluster nodes"
            "command docs get" "debug protocol double" "debug protocol set"
            "debug protocol map" "debug protocol true" "debug protocol verbatim"
        }
        set file [new_dir]/commands
        write_file $file [join $commands \n]\n
        foreach options {"" --no-raw -3 "-3 --no-raw"} {
            # The real client also prints the duration of a slow command.
            assert_same_outcomes [srv port] "cli $options < $file | grep -av '^(\[0-9.\]*s)$'"
        }
        assert_same_outcomes [srv port] {
            script -qec "$CLIENT -p $PORT mget key none" /dev/null
            script -qec "$CLIENT -p $PORT --raw mget list none" /dev/null
        }
    }

    test "options, standard input and exit codes are the same" ours {
        assert_same_outcomes [srv port] [string map [list SOCKET $socket CLOSED [free_port]] {
            cli -e ping
            cli -e get
            cli -h localhost ping
            cli -s SOCKET ping
            cli -s SOCKET.none ping
            cli -s SOCKET -c ping
            cli -p CLOSED ping
            cli --nosuch ping
            cli -n
            cli -n 3 set key three; cli -u redis://127.0.0.1:$PORT/3 get key; cli get key
            cli -u http://localhost ping
            printf 'a\nb' | cli -x set key; cli --no-raw get key
            head -c 3000000 /dev/zero | cli -x set key; cli get key | cksum
            cli -r 3 -i 0.01 echo -n
            printf 'select 2\nset a "b c"\n\nget a\nget "\nnosuch\nquit\nping\n' | cli
            cli -a unneeded ping
        }]
    }

    test "logins are the same" ours {
        r ACL SETUSER alice on >p@ss +@all
        r CONFIG SET requirepass secret
        try {
            assert_same_outcomes [srv port] {
                cli ping
                cli -e ping
                cli -a secret ping
                cli -a wrong --no-auth-warning ping
                export REDISCLI_AUTH=secret; cli ping
                export REDISCLI_AUTH=wrong; cli --pass secret ping
                cli --user alice -a p@ss acl whoami
                cli -u redis://alice:p%40ss@localhost:$PORT acl whoami
                cli -u redis://secret@localhost:$PORT/ acl whoami
            }
        } finally { r CONFIG SET requirepass "" }
    }

    test "a subscriber prints messages until its connection ends" ours {
        set subscriber [open [list | $::own_cli -p [srv port] subscribe a b]]
        wait_for "the subscription" {[r PUBLISH b hello] == 1}
        foreach line {subscribe a 1 subscribe b 2 message b hello} {
            assert_equal $line [gets $subscriber]
        }
        r CLIENT KILL TYPE pubsub
        assert_error "Error: Server closed the connection" { close $subscriber }
    }

    test "SHUTDOWN succeeds without a reply" ours {
        assert_equal "" [exec $::own_cli -p [srv port] shutdown nosave]
    }
}

with_cluster 2 {} {
    test "redirections are followed with -c" ours {
        set slot [key_slot a]
        [node 0] CLUSTER SETSLOT [key_slot b] MIGRATING [[node 1] id]
        [node 1] CLUSTER SETSLOT [key_slot b] IMPORTING [[node 0] id]
        assert_equal [node 1] [owner_of $slot]
        assert_same_outcomes [[node 0] port] {
            cli get a
            cli -c set a 1; cli -c -e get a
            cli get b
            cli -c set b 2; cli -c get b
            printf 'get a\nget a\n' | cli -c
        }
    }
}

foreach peer {redis valkey} {
    test "a backup of $peer is restored with the expiry of its fields" ours {
        set source [start_peer $peer {repl-diskless-sync-delay 0}]
        set target [start_peer ours]
        set folder [new_dir]
        $source HSETEX hash PXAT 4102444800000 FIELDS 1 field value
        exec $::own_cli --cluster backup [$source address] $folder --cluster-wait 0
        exec $::own_cli --cluster restore [$target address] $folder
        assert_equal 4102444800000 [$target HPEXPIRETIME hash FIELDS 1 field]
    }
}

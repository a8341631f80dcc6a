# redis-cli and redis-benchmark with the server.

with_server {} {
    test "redis-cli --ldb steps through a script" {
        set file [new_dir]/add.lua
        exec cat > $file << "local n = redis.call('INCRBY', KEYS\[1\], ARGV\[1\])\nreturn n\n"
        foreach {mode stored} {--ldb "" --ldb-sync-mode 5} {
            set shown [exec redis-cli -p [srv port] $mode --eval $file sum , 5 << "s\np n\nc\n"]
            assert_match "*Stopped at 1*<redis> INCRBY sum 5*Stopped at 2*<value> 5*5*session ended*" $shown
            assert_equal $stored [cli GET sum]
        }
    }

    test "redis-cli --bigkeys and --memkeys" {
        r DEBUG POPULATE 100
        r SETRANGE giant 99999 x
        set output [cli --bigkeys]
        assert_match "*Sampled 101 keys in the keyspace!*" $output
        assert_match "*Biggest string found*giant*has 100000 bytes*" $output
        assert_match "*giant*" [cli --memkeys]
    }

    test "redis-cli --hotkeys" {
        r CONFIG SET maxmemory-policy allkeys-lfu
        r DEBUG POPULATE 10
        for {set i 0} {$i < 200} {incr i} { r GET key:5 }
        assert_match "*hot key found with counter: *keyname: \"key:5\"*" [cli --hotkeys]
        r CONFIG SET maxmemory-policy noeviction
    }

    test "redis-cli --latency" {
        # Without a terminal redis-cli ends by itself.
        catch {exec timeout 5 redis-cli -p [srv port] --latency < /dev/null} output
        assert_match "*\[0-9\] \[0-9\]*" $output
    }

    test "redis-cli shows help for commands" {
        set help [regsub -all {\x1b\[[0-9;]*m} [cli --no-raw help SET] ""]
        assert_match "*SET key value \\\[*summary: \[A-Z]*.\n*since: 1.0.0\n*group: string*" $help
        assert_match "*string*" [cli COMMAND DOCS set]
    }

    test "the benchmarks of Valkey 9 and Redis 8 run all their tests" {
        foreach peer {valkey redis} {
            set output [exec [peer_program $peer benchmark] -p [srv port] -q -n 100 -c 5 2>@1]
            assert_match "*PING_INLINE: *XADD: * requests per second*" $output
            assert_no_match "*WARNING*" $output
        }
    }
}

# DUMP, RESTORE and MIGRATE between our server and an installed redis-server.

# Runs `body` with an installed redis-server. The variable named by `clientvar` is a client of the
# server, and the variable named by `portvar` is its port.
proc with_redis {clientvar portvar body} {
    upvar 1 $clientvar client $portvar port
    set path [auto_execok redis-server]
    if {$path eq ""} { skip "no redis-server" }
    set ours $::binary
    set ::binary [lindex $path 0]
    set failed [catch {start_server} server options]
    set ::binary $ours
    if {$failed} { return -options $options $server }
    set port [dict get $server port]
    set client [Client new $port]
    set code [catch {uplevel 1 $body} message options]
    $client destroy
    stop_server $server
    if {$code == 1} { return -options $options $message }
}

# Runs RESTORE with a raw payload.
proc restore {client key payload} {
    $client sendb RESTORE $key 0 $payload REPLACE
    return [$client recv]
}

# The raw payload of a key.
proc payload {client key} {
    set wire [$client wire DUMP $key]
    set header [string first "\r\n" $wire]
    return [string range $wire [expr {$header + 2}] end-2]
}

proc sample_strings {} {
    set all {"" 0 -1 127 -128 32767 -32769 2147483647 2147483648 9223372036854775807 007 word}
    lappend all [string repeat a 20] [string repeat a 21] [string repeat a 300]
    lappend all [string repeat "na " 5000] [string repeat x 63] [string repeat y 64]
    set mixed ""
    for {set i 0} {$i < 3000} {incr i} { append mixed [expr {$i * $i % 977}] , }
    lappend all $mixed
    return $all
}

with_server {} {
    test "a redis-server accepts our payloads of strings, and we accept its payloads" ours {
        with_redis other port {
            foreach value [sample_strings] {
                r SET key $value
                assert_equal OK [restore $other key [payload $::client key]]
                assert_equal $value [$other GET key]
                assert_equal [r OBJECT ENCODING key] [$other OBJECT ENCODING key]
                # Our server also accepts payloads with an older RDB version.
                r DEL key
                assert_equal OK [restore $::client key [payload $other key]]
                assert_equal $value [r GET key]
                assert_equal [$other OBJECT ENCODING key] [r OBJECT ENCODING key]
            }
        }
    }

    test "our compressed payloads are not much longer than those of a redis-server" ours {
        with_redis other port {
            foreach value [sample_strings] {
                r SET key $value
                $other SET key $value
                set ours [string length [payload $::client key]]
                set theirs [string length [payload $other key]]
                assert {$ours <= $theirs + $theirs / 20}
            }
        }
    }

    test "keys migrate to a redis-server and back" ours {
        with_redis other port {
            set names {}
            foreach value [sample_strings] {
                lappend names key:[llength $names]
                r SET [lindex $names end] $value EX 100
            }
            assert_equal OK [r MIGRATE 127.0.0.1 $port "" 9 5000 KEYS {*}$names]
            assert_equal 0 [r DBSIZE]
            $other SELECT 9
            foreach name $names value [sample_strings] {
                assert_equal $value [$other GET $name]
                assert_range 95 100 [$other TTL $name]
            }
            assert_equal OK [$other MIGRATE 127.0.0.1 [srv port] "" 3 5000 KEYS {*}$names]
            assert_equal 0 [$other DBSIZE]
            r SELECT 3
            foreach name $names value [sample_strings] {
                assert_equal $value [r GET $name]
                assert_range 95 100 [r TTL $name]
            }
            r SELECT 0
        }
    }
}

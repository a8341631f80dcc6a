# Tests and assertions. A test gets a new connection `r` to the innermost server, and empty
# databases.

set ::passed 0
set ::failures {}
set ::skipped 0
set ::clients {}
set ::client ""

# `test name ?ours? body`. A test with the tag `ours` is skipped for other servers than ours.
proc test {name args} {
    set tags [lrange $args 0 end-1]
    if {![string match $::only $name]} return
    set started [clock milliseconds]
    set failed [catch {
        if {"ours" in $tags && ![is_ours]} { skip "only for our server" }
        if {[llength $::servers]} {
            set ::client [connect]
            r FLUSHALL
        }
        uplevel 1 [lindex $args end]
    } message options]
    # `skip` ends a test with the error code SKIP. This also works if a procedure of the test calls
    # `skip`.
    set skips [expr {$failed == 1 && [dict get $options -errorcode] eq "SKIP"}]
    foreach client $::clients { catch {$client destroy} }
    set ::clients {}
    if {$skips} {
        incr ::skipped
        puts "  skip  $name: $message"
        return
    }
    set took [expr {[clock milliseconds] - $started}]
    if {!$failed} {
        incr ::passed
        puts "  ok    $name ($took ms)"
        return
    }
    lappend ::failures "$::suite_file: $name: [string range [lindex [split $message \r\n] 0] 0 199]"
    puts "  FAIL  $name"
    puts [indent $message]
    if {![string match "assert:*" $message]} { puts [indent [dict get $options -errorinfo]] }
    show_server
}

# Ends the current test because something is missing on this machine. The test counts as skipped,
# not as passed. With NO_SKIPS=1, it fails.
proc skip {reason} {
    if {[setting NO_SKIPS 0] eq "1"} { fail "NO_SKIPS forbids to skip: $reason" }
    return -code error -errorcode SKIP $reason
}

# The value of an environment variable that changes the size of a test.
proc setting {name otherwise} {
    return [expr {[info exists ::env($name)] ? $::env($name) : $otherwise}]
}

proc indent {text} {
    return "        [join [lrange [split $text \n] 0 20] "\n        "]"
}

# Prints the last lines of the logs of all nodes and of the innermost server. Without --verbose,
# prints only the logs of those that have ended.
proc show_server {} {
    foreach node $::nodes {
        if {!$::verbose && ![$node ended]} continue
        puts [indent "log of node [$node address]:"]
        puts [indent [join [lrange [split [$node log] \n] end-20 end] \n]]
    }
    if {![llength $::servers]} return
    set server [lindex $::servers end]
    if {!$::verbose && ![process_ended $server]} return
    puts [indent "log of server [dict get $server pid]:"]
    puts [indent [join [lrange [split [server_output $server] \n] end-20 end] \n]]
}

# Whether the binary is our server. Other servers can be tested for comparison.
proc is_ours {} {
    return [expr {![regexp {^(redis|valkey)-server} [file tail $::binary]]}]
}

proc fail {message} { error "assert: $message" }

proc assert {condition} {
    if {![uplevel 1 [list expr $condition]]} {
        fail "expected: $condition, got: [uplevel 1 [list subst -nocommands $condition]]"
    }
}

proc assert_equal {expected actual} {
    if {$expected ne $actual} { fail "expected '[shown $expected]', got '[shown $actual]'" }
}

proc assert_match {pattern actual} {
    if {![string match $pattern $actual]} {
        fail "expected a match of '[shown $pattern]', got '[shown $actual]'"
    }
}

proc assert_no_match {pattern actual} {
    if {[string match $pattern $actual]} {
        fail "expected no match of '[shown $pattern]', got '[shown $actual]'"
    }
}

proc assert_range {low high actual} {
    if {![string is double -strict $actual] || $actual < $low || $actual > $high} {
        fail "expected $low to $high, got '[shown $actual]'"
    }
}

# The body must raise an error that matches the pattern.
proc assert_error {pattern body} {
    if {![catch {uplevel 1 $body} message]} {
        fail "expected an error '$pattern', got the reply '[shown $message]'"
    }
    assert_match $pattern $message
}

proc shown {text} {
    set text [string map {\r \\r \n \\n} [string range $text 0 400]]
    return [regsub -all {[^[:print:]]} $text .]
}

# Waits until `condition` is true. It is an expression in the scope of the caller. The default
# timeout only ends a test that is stuck, so it is far longer than any wait on a busy machine. A
# wait for a failover has its own limit, so that a slow failover fails.
proc wait_for {what condition {timeout_ms 90000}} {
    set deadline [expr {[clock milliseconds] + $timeout_ms}]
    while {![uplevel 1 [list expr $condition]]} {
        if {[clock milliseconds] > $deadline} { fail "waited $timeout_ms ms for $what" }
        after 10
    }
}

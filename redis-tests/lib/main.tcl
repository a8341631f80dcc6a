# Runs the files of our own suite. They mostly wait, so several run side by side, each in a process
# with its own ports and its own directory. redis-tests/run starts this script.

package require Tcl 8.6

set here [file dirname [file normalize [info script]]]
set waiting [lassign $argv jobs only verbose]
if {![llength $waiting]} { set waiting [lsort [glob $here/../suite/*.tcl]] }
set waiting [lmap name $waiting { file rootname [file tail $name] }]
foreach name $waiting {
    if {![file exists $here/../suite/$name.tcl]} {
        puts stderr "redis-tests: no suite file $name"
        exit 2
    }
}

lassign {0 0 0 {}} running passed skipped failures

proc start_unit {name} {
    set command [list [info nameofexecutable] $::here/unit.tcl $name $::only $::verbose]
    set channel [open [list | {*}$command 2>@stderr]]
    fconfigure $channel -blocking 0
    fileevent $channel readable [list read_unit $name $channel]
    incr ::running
}

# Shows a line of a unit at once, so that the output tells which unit hangs. A unit ends with its
# results, and not with its output: a process that it has left may keep the pipe open.
proc read_unit {name channel} {
    if {[gets $channel line] < 0} {
        if {![eof $channel]} return
        lappend ::failures "$name: ended without results"
    } elseif {[string match "results *" $line]} {
        lappend ::failures {*}[lassign $line - passed skipped]
        incr ::passed $passed
        incr ::skipped $skipped
    } else {
        puts [format "%-16s%s" $name $line]
        return
    }
    close $channel
    incr ::running -1
}

set started [clock seconds]
foreach name $waiting {
    start_unit $name
    while {$running >= max($jobs, 1)} { vwait running }
}
while {$running} { vwait running }

if {[llength $failures]} { puts "failed:\n  [join $failures "\n  "]" }
puts "[expr {[clock seconds] - $started}] seconds"
if {$skipped} { puts "$skipped skipped" }
puts "$passed passed, [llength $failures] failed"
exit [expr {[llength $failures] || !$passed}]

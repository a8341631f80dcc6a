# Runs one file of our own suite. The last line of the output has the results, for main.tcl.

set here [file dirname [file normalize [info script]]]
lassign $argv suite_file only verbose
set tmp [exec mktemp -d -t redis-tests.XXXXXX]
fconfigure stdout -buffering line

foreach part {resp server test cluster peers} { source $here/$part.tcl }

# The variables of the file are not global.
if {[catch {apply {{} { source $::here/../suite/$::suite_file.tcl }}} message options]} {
    lappend failures "$suite_file: outside of a test"
    puts "  FAIL  outside of a test"
    puts [indent [dict get $options -errorinfo]]
    foreach server $servers { stop_server $server }
}
file delete -force $tmp
puts [list results $passed $skipped {*}$failures]

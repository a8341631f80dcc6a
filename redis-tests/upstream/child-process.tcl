# The only change to an upstream suite. The scratch copy of tests/support/util.tcl ends with this
# file.
#
# Redis saves in a child process, which some tests kill to make the save fail. This server saves in
# a thread. So the save is stopped here, and the test gets another process to kill.
rename get_child_pid upstream_get_child_pid
proc get_child_pid {idx} {
    if {![catch {upstream_get_child_pid $idx} pid] && $pid ne ""} {
        return $pid
    }
    [srv $idx client] debug stop-saving
    exec sleep 60 &
}

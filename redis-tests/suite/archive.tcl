# Backups and archives in S3, and the commands of the guide for point-in-time recovery.

test "backups and archives work with a real S3 server, despite faults" ours {
    set weed [setting SEAWEEDFS ""]
    if {![file executable $weed]} { skip "SEAWEEDFS does not name the program weed" }
    set script [file dirname $::here]/programs/s3.py
    assert_equal passed [exec timeout 240 python3 $script $::binary $weed [new_dir] 2>@1]
}

test "guide: a FLUSHALL is undone" ours {
    set source [start_peer ours]
    set spare [start_peer ours {repl-diskless-sync-delay 0}]
    set dir [new_dir]
    exec ln -s [file normalize $::binary] $dir/redis-cli

    set commands [join [lrange [guide_commands point-in-time-recovery] 0 4] \n]
    set commands [string map [list 6379 [$source port] 6400 [$spare port]] $commands]
    set run {cd "$1" && set -e && trap 'kill $(jobs -p); wait' EXIT && eval "$2"}
    exec timeout 60 bash -c $run bash $dir $commands 2>@1
    assert_equal {Ada Grace} [$source MGET user:1 user:2]
}

# The Sentinel clients of redis-py, ioredis and redis-rs write to a failover group through a kill,
# two partitions and a rolling restart, and lose no acknowledged write. The scenario is
# redis-tests/faults/scenarios/sentinel_clients.rs. The libraries come from their package registries.

set ioredis ioredis@6.2.0

# Installs a package of Node.js, if needed. Returns the directory for NODE_PATH.
proc node_package {package} {
    if {[auto_execok npm] eq ""} { skip "npm is not installed (apt-get install npm)" }
    set dir [file join [target_dir] redis-tests node-$package]
    if {![file isdirectory $dir]} {
        set new $dir.[pid]
        exec npm install --prefix $new --no-package-lock --no-audit --no-fund --ignore-scripts \
            $package < /dev/null 2>@1
        # Another run may have installed the package meanwhile.
        if {[file isdirectory $dir] || [catch {file rename $new $dir}]} { file delete -force $new }
    }
    return $dir/node_modules
}

test "the clients of Sentinel go on writing, and lose nothing" ours {
    set programs [file dirname $::here]/programs/sentinel_clients
    set command [list env NODE_PATH=[node_package $ioredis] PYTHONDONTWRITEBYTECODE=1 \
        PYTHONPATH=[python_packages redis_py] [program faults faults] sentinel-clients $::binary \
        "redis-py=python3 '$programs/writer.py'" "ioredis=node '$programs/writer.js'" \
        "redis-rs='[program redis-rs-clients sentinel_writer]'"]
    if {![catch {exec {*}$command 2>@1} output options]} {
        puts [indent $output]
    } elseif {[lindex [dict get $options -errorcode] 2] == 77} {
        skip [lindex [split $output \n] 0]
    } else {
        fail $output
    }
}

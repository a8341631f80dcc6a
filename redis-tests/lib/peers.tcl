# Redis 8 and Valkey 9, for tests that run beside them. A peer is named `redis` or `valkey`. If a
# peer is not installed, the test that asks for it is skipped.
#
#   set peer [start_peer valkey {appendonly yes}]     a `Node` without a cluster, until the test ends
#   $peer SET key value
#   add_node {} [peer_program redis]                  a node for a cluster
#   exec [peer_program valkey benchmark] ...          another program of the peer

set ::peer_variables {redis REDIS_8 valkey VALKEY_9}

# Returns the path of the server, or of the tool `cli` or `benchmark` that lies beside the server.
proc peer_program {peer {tool server}} {
    set variable [dict get $::peer_variables $peer]
    set server [setting $variable ""]
    if {![file executable $server]} { skip "$variable does not name $peer-server" }
    return [expr {$tool eq "server" ? $server : "[file dirname $server]/$peer-$tool"}]
}

# Starts a peer inside a test. The peer `ours` is the binary that is tested.
proc start_peer {peer {directives {}}} {
    set program [expr {$peer eq "ours" ? $::binary : [peer_program $peer]}]
    lappend ::clients [Node new [concat {cluster-enabled no} $directives] $program]
    return [lindex $::clients end]
}

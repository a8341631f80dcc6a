# Nodes in network namespaces keep the durability guarantee of min-replicas-to-ack while they are
# killed, suspended and cut off, and while the autopilot changes the cluster. The program is
# redis-tests/faults. A longer run:
#
#   CLUSTER_FAULTS_SECONDS=600 CLUSTER_FAULTS_SEED=7 redis-tests/run cluster_faults

# Runs a subcommand of the program, and shows its last lines.
proc run_in_namespaces {lines subcommand args} {
    set seed [setting CLUSTER_FAULTS_SEED 1]
    set command [list [program faults faults] $subcommand $::binary --seed $seed]
    if {![catch {exec {*}$command {*}$args 2>@1} output options]} {
        puts [indent [join [lrange [split $output \n] end-[expr {$lines - 1}] end] \n]]
    } elseif {[lindex [dict get $options -errorcode] 2] == 77} {
        skip [lindex [split $output \n] 0]
    } else {
        fail [join [lrange [split $output \n] end-29 end] \n]
    }
}

test "clients see no anomaly while nodes and links fail" ours {
    run_in_namespaces 1 cluster --seconds [setting CLUSTER_FAULTS_SECONDS 25]
}

test "the autopilot forms, grows, heals and shrinks a cluster whose addresses change" ours {
    run_in_namespaces 7 autopilot -- --cluster-auto-balance [setting CLUSTER_AUTO_BALANCE no]
}

# Nine nodes in network namespaces keep the promise of min-replicas-to-ack while they are killed,
# suspended and cut off. The program is redis-tests/programs/cluster_faults. A longer run:
#
#   CLUSTER_FAULTS_SECONDS=600 CLUSTER_FAULTS_SEED=7 redis-tests/run cluster_faults

test "clients see no anomaly while nodes and links fail" ours {
    set command [list [program cluster_faults] $::binary \
        --seed [setting CLUSTER_FAULTS_SEED 1] --seconds [setting CLUSTER_FAULTS_SECONDS 25]]
    if {![catch {exec {*}$command 2>@1} output options]} {
        puts [indent [lindex [split $output \n] end]]
    } elseif {[lindex [dict get $options -errorcode] 2] == 77} {
        skip [lindex [split $output \n] 0]
    } else {
        fail [join [lrange [split $output \n] end-19 end] \n]
    }
}

# The rules for Prometheus in .docker/alerts.yaml.

package require http

set ::alerts [file dirname $::here]/../.docker/alerts

test "the alerts pass their unit tests" ours {
    if {[auto_execok promtool] eq ""} { skip "promtool is not installed (apt-get install prometheus)" }
    assert_match *SUCCESS* [exec promtool test rules $::alerts-test.yaml 2>@1]
}

proc metrics_of_node {directives} {
    set port [free_port]
    set server [start_server [list http-port $port {*}$directives]]
    try {
        return [http::data [http::geturl http://127.0.0.1:$port/metrics]]
    } finally { stop_server $server }
}

test "nodes export each metric of the alerts, and each kind of health issue has an alert" ours {
    set metrics [metrics_of_node {cluster-enabled yes}]
    append metrics [metrics_of_node [list replicaof "127.0.0.1 [free_port]"]]
    set rules [read_file $::alerts.yaml]
    set selectors [regexp -all -inline {(redis_\w+)(?:\{([^\}]*)\})?} $rules]
    assert_match *redis_cluster_health_issues* $selectors
    foreach {selector name label} $selectors {
        if {![regexp -line "^$name\\M.*$label" $metrics]} { fail "no node exports $selector" }
    }
    foreach {selector kind} [regexp -all -inline {redis_cluster_health_issues\{kind="(\w+)"\}} $metrics] {
        # The alert for failovers uses their counter, which no interval of scrapes can miss.
        if {$kind ne "failover"} { assert_match *$selector* $rules }
    }
}

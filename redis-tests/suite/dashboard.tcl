# The dashboard of http-port in a real browser. The browser runs the page for some seconds of virtual time
# and then prints the elements. Skipped without chromium.

proc browse {url} {
    if {[auto_execok chromium] eq ""} { skip "chromium is not installed (apt-get install chromium)" }
    set profile [new_dir]
    return [exec timeout 60 chromium --headless --disable-gpu --no-sandbox \
        --disable-background-networking --user-data-dir=$profile --virtual-time-budget=5000 \
        --dump-dom $url 2>/dev/null]
}

# The text of the element with this id. The first quantifier decides that all of them are lazy.
proc text_of {page id} {
    if {![regexp "<(\\w+?)\\M\[^>\]*? id=\"$id\"\[^>\]*?>(.*?)</\\1>" $page all tag inside]} {
        fail "no element $id in [string range $page end-3000 end]"
    }
    return [string trim [regsub -all {<[^>]*>} $inside " "]]
}

test "the dashboard shows a node" ours {
    set port [free_port]
    set server [start_server [list http-port $port maxmemory 100mb slowlog-log-slower-than 0]]
    try {
        set client [Client new [dict get $server port]]
        $client SET "<b>key</b>" value
        $client FT.CREATE "<i>books" SCHEMA title TEXT
        $client HSET book title dune
        set page [browse http://127.0.0.1:$port/]
        assert_equal "127.0.0.1:$port" [text_of $page name]
        assert_match "primary, redis-rust *.* (Redis 8.*.*)*" [text_of $page about]
        assert_equal ready [text_of $page health]
        assert_match "* of 100 MB*" [text_of $page memory-note]
        assert_equal 1 [text_of $page clients]
        assert_match "*SET*" [text_of $page commands]
        assert_match "&lt;i&gt;books * ready * 1 *" [text_of $page indexes]
        assert_match "*hidden*" [regexp -inline {<ul id="issues"[^>]*>} $page]

        $client CONFIG SET maxmemory 1
        wait_for "the issue" {[string match "*memory_low*" [$client INFO health]]}
        set page [browse http://127.0.0.1:$port/]
        assert_equal "needs attention" [text_of $page health]
        assert_match "*memory low*This node uses over 90%*" [text_of $page issues]
        $client destroy
    } finally { stop_server $server }
}

test "the dashboard shows a cluster" ours {
    set port [free_port]
    set server [start_server [list http-port $port cluster-enabled yes]]
    try {
        set client [Client new [dict get $server port]]
        $client CLUSTER ADDSLOTSRANGE 0 16382
        assert_match "*1 slots have no owner*" [text_of [browse http://127.0.0.1:$port/] issues]
        $client CLUSTER ADDSLOTS 16383
        wait_for "the cluster" {[string match "*cluster_state:ok*" [$client CLUSTER INFO]]}
        set page [browse http://127.0.0.1:$port/]
        assert_match "*ok*1 primary*" [text_of $page ring]
        assert_match "*:[dict get $server port] *16*slots*" [text_of $page shards]
        $client ACL SETUSER watcher on >secret +info
        $client CONFIG SET requirepass other
        set page [browse http://watcher:secret@127.0.0.1:$port/]
        assert_equal ready [text_of $page health]
        assert_match "*may not run cluster nodes*" [text_of $page cluster-note]
        $client destroy
    } finally { stop_server $server }
}

test "the dashboard shows the keys and the health issues of other nodes" ours {
    with_cluster 2 {} {
        set ports [list [free_port] [free_port]]
        foreach index {0 1} port $ports { [node $index] CONFIG SET http-port $port }
        [node 1] SET "{a}<i>" value
        [node 1] CLUSTER AUTOPILOT PAUSE
        wait_for "the measurement" {[string match *<i>* [[node 0] CLUSTER AUTOPILOT NODES]]}
        set page [browse http://127.0.0.1:[lindex $ports 0]/]
        assert_equal "needs attention" [text_of $page health]
        assert_match "*has paused the autopilot*" [text_of $page issues]
        assert_match "*{a}&lt;i&gt;*:[[node 1] port]*" [text_of $page biggest]
        assert_match "*href=\"http://127.0.0.1:[lindex $ports 1]/\"*" $page
    }
}

test "the ring shows how far a migration has come" ours {
    with_cluster 2 {cluster-slot-migration-max-bandwidth 2000} {
        set port [free_port]
        [node 0] CONFIG SET http-port $port
        for {set key 0} {$key < 300} {incr key} { [node 0] SETRANGE "{hello}$key" 999 x }
        [node 0] CLUSTER MIGRATESLOTS SLOTSRANGE 0 4095 NODE [[node 1] id]
        wait_for "the first keys" {
            [dict get [lindex [[node 0] CLUSTER GETSLOTMIGRATIONS] 0] keys] > 3
        }
        set page [browse http://127.0.0.1:$port/]
        assert_match "*\[1-9\]* % moved * s left" [text_of $page ring]
        assert_match "*class=\"migration\"*from *:[[node 0] port] to *:[[node 1] port]*" $page
    }
}

test "the dashboard shows a failover group" ours {
    set http_port [free_port]
    set server [start_server [list http-port $http_port failover-group jobs \
        cluster-seeds 127.0.0.1 cluster-bootstrap-nodes 1]]
    set port [dict get $server port]
    try {
        wait_for "the group" {[exec redis-cli -p $port SET key value] eq "OK"}
        set page [browse http://127.0.0.1:$http_port/]
        assert_equal "Failover group jobs" [text_of $page cluster-title]
        assert_match "*The primary is serving requests." [text_of $page cluster-note]
        assert_match "*:$port *primary*" [text_of $page shards]
    } finally { stop_server $server }
}

# The class and the text of the first cell in the row of an error.
proc error_cell {page code} {
    lindex [regexp -inline "<td\[^>\]*>$code</td>" $page] 0
}

test "the dashboard counts rejected requests, and redirects are no errors" ours {
    set port [free_port]
    set server [start_server [list http-port $port cluster-enabled yes]]
    set other [start_server [list cluster-enabled yes]]
    try {
        set client [Client new [dict get $server port]]
        $client CLUSTER ADDSLOTSRANGE 0 8191
        exec redis-cli -p [dict get $other port] CLUSTER ADDSLOTSRANGE 8192 16383
        $client CLUSTER MEET 127.0.0.1 [dict get $other port]
        wait_for "the cluster" {[string match "*cluster_state:ok*" [$client CLUSTER INFO]]}
        # The other node owns the key `a`.
        set proxy_port [free_port]
        set proxy [exec tclsh [file dirname $::here]/programs/busy_proxy.tcl $proxy_port $port \
            [dict get $server port] {GET a} {MGET b c} >& /dev/null &]
        wait_for "the proxy" {![catch {close [socket 127.0.0.1 $proxy_port]}]}
        set page [browse http://127.0.0.1:$proxy_port/]
        assert_match "*rejected*redirected*" [text_of $page traffic]
        assert_equal {<td class="bad">CROSSSLOT</td>} [error_cell $page CROSSSLOT]
        assert_equal {<td>MOVED</td>} [error_cell $page MOVED]
        $client destroy
    } finally {
        catch {exec kill $proxy}
        stop_server $server
        stop_server $other
    }
}

test "the dashboard asks for a password where clients must" ours {
    set port [free_port]
    set server [start_server [list http-port $port requirepass secret]]
    try {
        set page [browse http://:secret@127.0.0.1:$port/]
        assert_equal ready [text_of $page health]
        assert_no_match "*id=\"health\"*" [browse http://127.0.0.1:$port/]
    } finally { stop_server $server }
}

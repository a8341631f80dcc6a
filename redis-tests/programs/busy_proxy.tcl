# usage: tclsh busy_proxy.tcl PORT HTTP_PORT CLIENT_PORT REQUEST...
#
# Relays connections from PORT to a node's HTTP_PORT. Before each HTTP request, it sends the REQUESTs
# to CLIENT_PORT, and reads one line for each. So the dashboard sees traffic between any two of its samples,
# although a browser with virtual time takes them in quick succession.

set requests [lassign $argv port http_port client_port]
set client [socket 127.0.0.1 $client_port]
fconfigure $client -translation crlf -buffering line

proc relay {from to requests} {
    set bytes [read $from]
    foreach request $requests {
        puts $::client $request
        gets $::client
    }
    if {[catch {puts -nonewline $to $bytes}] || [eof $from]} {
        catch {close $from}
        catch {close $to}
    }
}

proc accept {browser address port} {
    set node [socket 127.0.0.1 $::http_port]
    foreach from [list $browser $node] to [list $node $browser] requests [list $::requests {}] {
        fconfigure $from -translation binary -blocking 0 -buffering none
        fileevent $from readable [list relay $from $to $requests]
    }
}

socket -server accept -myaddr 127.0.0.1 $port
vwait forever

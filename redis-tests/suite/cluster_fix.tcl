# redis-cli --cluster fix: repairs slots whose migration stopped, at every stage. Afterwards each
# key can be read, has its value, and exists once.

# Every scenario uses its own slot with keys. At first `source` owns the slot, and `other` has no
# part in the migration.
proc repair {name setup args} {
    test $name [list repair_now [string map {" " ""} $name] $setup {*}$args]
}

proc repair_now {tag setup {options {}}} {
    flush_nodes
    set keys [keys_of_tag $tag 40]
    set slot [key_slot "{$tag}"]
    set source [owner_of $slot]
    lassign [lsearch -all -inline -not -exact $::nodes $source] target other
    write_keys $keys
    if {[catch {
        eval $setup
        # If DELSLOTS finds no owner, redis-cli asks the node again. It gives up if a heartbeat has
        # named the new owner in between. The slot is covered then, so this happens only once.
        if {[string match "*Slot $slot is already unassigned*" [run_fix [node 0] {*}$options]]} {
            wait_for_cluster
            run_fix [node 0] {*}$options
        }
        wait_for_cluster
        assert {[no_open_slots]}
        cluster_cli check [[node 1] address]
        assert_keys $keys
    } message options]} {
        # The next scenario needs a working cluster.
        restore_slot $slot $source
        return -options $options $message
    }
}

# Returns the output of `fix`. Its exit code is not used, because `fix` also counts repaired slots
# as errors. The tests run `check` instead. `fix` asks about uncovered slots even with
# --cluster-yes.
proc run_fix {node args} {
    catch {
        exec env TERM=dumb timeout 120 redis-cli --cluster fix [$node address] --cluster-yes \
            {*}$args << "yes\nyes\nyes\n" 2>@1
    } output
    return $output
}

proc restore_slot {slot owner} {
    flush_nodes
    set id [$owner id]
    foreach node $::nodes {
        catch {$node CLUSTER SETSLOT $slot STABLE}
        catch {$node CLUSTER DELSLOTS $slot}
    }
    catch {$owner CLUSTER ADDSLOTS $slot}
    catch {$owner CLUSTER BUMPEPOCH}
    foreach node $::nodes { catch {$node CLUSTER SETSLOT $slot NODE $id} }
    catch {wait_for_cluster 20000}
}

proc open_migrating {slot source target} {
    assert_equal OK [$source CLUSTER SETSLOT $slot MIGRATING [$target id]]
}

proc open_importing {slot source target} {
    assert_equal OK [$target CLUSTER SETSLOT $slot IMPORTING [$source id]]
}

proc open_both {slot source target} {
    open_importing $slot $source $target
    open_migrating $slot $source $target
}

proc move_keys {slot source target count args} {
    set names [$source CLUSTER GETKEYSINSLOT $slot $count]
    assert_equal $count [llength $names]
    assert_equal OK [$source MIGRATE 127.0.0.1 [$target port] "" 0 5000 {*}$args KEYS {*}$names]
    if {"COPY" ni $args} { assert_equal $count [$target CLUSTER COUNTKEYSINSLOT $slot] }
}

# A heartbeat that is on its way gives the slot to its owner again, so the command is repeated.
proc is_uncovered {node slot} {
    set had_no_owner [catch {$node CLUSTER DELSLOTS $slot}]
    expr {$had_no_owner && [cluster_field $node cluster_state] eq "fail"}
}

# Removes the owner of the slot on every node.
proc uncover {slot} {
    foreach node $::nodes { assert_equal OK [$node CLUSTER DELSLOTS $slot] }
    foreach node $::nodes {
        wait_for "the missing slot to show" {[is_uncovered $node $slot]}
    }
}

with_cluster 3 {cluster-node-timeout 2000} {
    repair "only the source is marked" {
        open_migrating $slot $source $target
    }

    repair "only the target is marked" {
        open_importing $slot $source $target
    }

    repair "both are marked, no key moved" {
        open_both $slot $source $target
    }

    repair "both are marked, half of the keys moved" {
        open_both $slot $source $target
        move_keys $slot $source $target 20
    }

    repair "both are marked, all keys moved" {
        open_both $slot $source $target
        move_keys $slot $source $target 40
    }

    repair "half of the keys moved, and the target lost its mark" {
        open_both $slot $source $target
        move_keys $slot $source $target 20
        $target CLUSTER SETSLOT $slot STABLE
    }

    repair "half of the keys moved, and the source lost its mark" {
        open_both $slot $source $target
        move_keys $slot $source $target 20
        $source CLUSTER SETSLOT $slot STABLE
    }

    repair "half of the keys moved back" {
        open_both $slot $source $target
        move_keys $slot $source $target 40
        # The source accepts keys from MIGRATE only if its slot is not marked as migrating.
        $source CLUSTER SETSLOT $slot STABLE
        set names [$target CLUSTER GETKEYSINSLOT $slot 20]
        assert_equal OK [$target MIGRATE 127.0.0.1 [$source port] "" 0 5000 KEYS {*}$names]
        assert_equal 20 [$source CLUSTER COUNTKEYSINSLOT $slot]
    }

    repair "the target has more keys than the owner, and the source lost its mark" {
        open_both $slot $source $target
        move_keys $slot $source $target 35
        $source CLUSTER SETSLOT $slot STABLE
    }

    repair "the tool was stopped after it had chosen a new owner" {
        open_both $slot $source $target
        move_keys $slot $source $target 35
        $source CLUSTER SETSLOT $slot STABLE
        foreach command [list MULTI "CLUSTER DELSLOTS $slot" "CLUSTER ADDSLOTS $slot" EXEC] {
            $target {*}$command
        }
        wait_for "the former owner to keep its keys" {[llength [open_slots $source]] == 1}
    }

    repair "keys on both sides with equal values" {
        open_both $slot $source $target
        move_keys $slot $source $target 20 COPY
    }

    repair "keys on both sides with different values" {
        open_both $slot $source $target
        move_keys $slot $source $target 20 COPY
        # A node serves writes to existing keys of a migrating slot.
        dict for {key value} $keys {
            $source SET $key "newer $value"
            dict set keys $key "newer $value"
        }
        # redis-cli does not know which value is right. It stops, and both values are kept.
        assert_match "*having different values*" [run_fix $source]
        assert_equal 40 [$source CLUSTER COUNTKEYSINSLOT $slot]
        assert_equal 20 [$target CLUSTER COUNTKEYSINSLOT $slot]
        # The owner of the slot has the right value. Moving the keys again with REPLACE repairs the
        # slot.
        open_both $slot $source $target
        move_keys $slot $source $target 40 REPLACE
    }

    repair "the new owner is announced at the source only" {
        open_both $slot $source $target
        move_keys $slot $source $target 40
        assert_equal OK [$source CLUSTER SETSLOT $slot NODE [$target id]]
    }

    repair "the new owner is announced at the target only" {
        open_both $slot $source $target
        move_keys $slot $source $target 40
        assert_equal OK [$target CLUSTER SETSLOT $slot NODE [$target id]]
    }

    repair "the new owner is announced at source and target, but not at the third node" {
        open_both $slot $source $target
        move_keys $slot $source $target 40
        assert_equal OK [$target CLUSTER SETSLOT $slot NODE [$target id]]
        assert_equal OK [$source CLUSTER SETSLOT $slot NODE [$target id]]
    }

    repair "an uncovered slot without keys" {
        flush_nodes
        set keys {}
        uncover $slot
    }

    repair "an uncovered slot with all keys on one node" {
        uncover $slot
    }

    repair "an uncovered slot with keys on two nodes" {
        open_both $slot $source $target
        move_keys $slot $source $target 15
        uncover $slot
    }

    repair "two targets are marked, and one of them is right" {
        open_both $slot $source $target
        open_importing $slot $source $other
    }

    repair "two targets are marked and have keys, and the source lost its mark" {
        open_both $slot $source $target
        move_keys $slot $source $target 10
        $source CLUSTER SETSLOT $slot STABLE
        open_both $slot $source $other
        set names [$source CLUSTER GETKEYSINSLOT $slot 10]
        assert_equal OK [$source MIGRATE 127.0.0.1 [$other port] "" 0 5000 KEYS {*}$names]
        $source CLUSTER SETSLOT $slot STABLE
    }

    repair "the source migrates to one node, and another node imports" {
        open_migrating $slot $source $target
        open_importing $slot $source $other
    }

    # The connection of MIGRATE breaks after this number of sent or received bytes. The reply for
    # one key has five bytes.
    foreach {where request_bytes reply_bytes} {
        "before anything arrives" 10 100000
        "in the middle of the keys" 1500 100000
        "before the first reply" 100000 1
        "in the middle of the replies" 100000 52
    } {
        repair "a MIGRATE whose connection breaks $where" [string map \
            [list REQUEST $request_bytes REPLY $reply_bytes] {
            open_both $slot $source $target
            set names [$source CLUSTER GETKEYSINSLOT $slot 100]
            set port [breaking_proxy $target REQUEST REPLY]
            set mover [$source connection]
            $mover send MIGRATE 127.0.0.1 $port "" 0 2000 KEYS {*}$names
            set failed [catch {$mover recv} output]
            close_proxy
            # A second attempt finds the keys that the first one left at the target.
            assert {$failed && [regexp {^IOERR|BUSYKEY} $output]}
            set here [$source CLUSTER GETKEYSINSLOT $slot 100]
            set there [$target CLUSTER GETKEYSINSLOT $slot 100]
            foreach key $names { assert {$key in $here || $key in $there} }
            # The source has deleted only acknowledged keys.
            assert {[llength $here] >= 40 - REPLY / 5}
        }]
    }

    test "fix repairs a killed reshard" {
        flush_nodes
        set keys {}
        for {set i 0} {$i < 3000} {incr i} { dict set keys key:$i "value $i" }
        write_keys $keys
        foreach [list from to kill_at] [list [node 0] [node 1] 20 [node 1] [node 2] 45] {
            set before [slot_count $to]
            interrupt_reshard $from $to 2000 $kill_at
            run_fix [node 0]
            wait_for_cluster
            assert {[no_open_slots]}
            cluster_cli check [[node 2] address]
            assert_range [expr {$before + $kill_at}] [expr {$before + 1999}] [slot_count $to]
        }
        assert_keys $keys
    }

    test "many open slots are repaired in one run" {
        flush_nodes
        set keys {}
        for {set i 0} {$i < 300} {incr i} { dict set keys key:$i "value $i" }
        write_keys $keys
        set source [node 0]
        set target [node 1]
        set slots {}
        foreach key [$source KEYS *] { lappend slots [$source CLUSTER KEYSLOT $key] }
        set slots [lrange [lsort -unique $slots] 0 49]
        set stage 0
        foreach slot $slots {
            switch [expr {[incr stage] % 4}] {
                0 { open_migrating $slot $source $target }
                1 { open_importing $slot $source $target }
                2 { open_both $slot $source $target }
                3 {
                    open_both $slot $source $target
                    move_keys $slot $source $target [$source CLUSTER COUNTKEYSINSLOT $slot]
                }
            }
        }
        run_fix $source
        wait_for_cluster
        assert {[no_open_slots]}
        cluster_cli check [$target address]
        assert_keys $keys
    }

    test "marks are kept over a restart, and then repaired" {
        flush_nodes
        set keys [keys_of_tag restart 40]
        set slot [key_slot "{restart}"]
        set source [owner_of $slot]
        lassign [lsearch -all -inline -not -exact $::nodes $source] target
        write_keys $keys
        open_both $slot $source $target
        set marks [open_slots $target]
        assert_equal [list "\[$slot-<-[$source id]\]"] $marks
        # The target has no keys yet, so it can lose only its marks.
        $target kill
        $target start
        assert_equal $marks [open_slots $target]
        wait_for "the cluster to agree again" {[cluster_agrees]}
        run_fix $source
        wait_for_cluster
        assert {[no_open_slots]}
        assert_keys $keys
    }
}

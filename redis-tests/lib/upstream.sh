# Sourced by redis-tests/run: runs units of an upstream test suite with $binary.
#
# The units run in a scratch tree that looks like a built checkout. Each unit runs alone and has its
# own process session, so that all its processes can be found and killed. If a test hangs, the unit
# runs again without this test, so that the tests after it are counted, too.
#
# upstream/not-passed.txt lists the tests that may fail. upstream/baseline-SUITE.tsv says how many
# tests of each unit the real server passes. It is the --report of a run with the real server.

# The process id of the running unit, and the id of its session.
unit_session=
# --tls, or nothing.
tls_option=

# Sets $suite to redis or valkey, and $tools to the directory of the suite's CLI and benchmark.
identify_suite() {
    suite_dir=$(cd "$suite_dir" 2>/dev/null && pwd) || die "no directory $suite_dir"
    [ -f "$suite_dir/tests/test_helper.tcl" ] || die "$suite_dir has no tests/test_helper.tcl"
    if [ -f "$suite_dir/tests/support/valkey.tcl" ]; then
        suite=valkey real_name=Valkey tools=${VALKEY_9:-$(command -v valkey-cli)}
        [ -n "$tools" ] || die "Valkey's suite needs valkey-cli: set VALKEY_9 to a valkey-server beside it"
    else
        suite=redis real_name=Redis tools=$(command -v redis-cli)
    fi
    tools=$(cd "$(dirname "$tools")" && pwd)
    [ -x "$tools/$suite-cli" ] || die "no executable $tools/$suite-cli"
    baselines=$here/upstream/baseline-$suite.tsv
}

make_scratch_tree() {
    scratch=$(mktemp -d "${TMPDIR:-/tmp}/redis-tests.XXXXXX")
    scratch=$(readlink -f "$scratch")
    trap 'stop_unit; [ $keep = 1 ] || rm -rf "$scratch"' EXIT
    trap 'exit 130' INT TERM
    mkdir "$scratch/tree" "$scratch/tree/src" "$scratch/logs"
    cp -r "$suite_dir/tests" "$scratch/tree/tests"
    mkdir -p "$scratch/tree/tests/tmp" "$scratch/tree/tests/cluster/tmp"
    local entry
    for entry in runtest runtest-cluster utils redis.conf sentinel.conf valkey.conf; do
        [ -e "$suite_dir/$entry" ] && ln -s "$suite_dir/$entry" "$scratch/tree/$entry"
    done
    [ -d "$suite_dir/src/commands" ] && ln -s "$suite_dir/src/commands" "$scratch/tree/src/commands"
    for entry in server check-rdb check-aof sentinel; do
        ln -s "$binary" "$scratch/tree/src/$suite-$entry"
    done
    ln -s "$tools/$suite-cli" "$tools/$suite-benchmark" "$scratch/tree/src"
    cat "$here/upstream/child-process.tcl" >>"$scratch/tree/tests/support/util.tcl"
    [ $without_replicas = 0 ] || leave_out_replicas
    [ $tls = 0 ] || make_certificates
}

# Sets $tls_option for the test programs. The suite's script does not make the Diffie-Hellman
# parameters if their file exists. This saves much time.
make_certificates() {
    echo 'package require tls' | tclsh 2>/dev/null || die "'tcl-tls' is missing: apt-get install tcl-tls"
    mkdir "$scratch/tree/tests/tls"
    touch "$scratch/tree/tests/tls/$suite.dh"
    (cd "$scratch/tree" && bash "$suite_dir/utils/gen-test-certs.sh") >"$scratch/logs/certificates" 2>&1
    [ -s "$scratch/tree/tests/tls/client.crt" ] || die "gen-test-certs.sh made no certificates"
    tls_option=--tls
}

# Removes the step that makes nodes replicas during the setup of a cluster. Tests that use replicas
# themselves are unchanged.
leave_out_replicas() {
    local file
    for file in support/cluster_util.tcl cluster/cluster.tcl; do
        sed -i -E 's/^( *)R [$][a-z_]+ cluster replicate .*/\1# no replica/I' "$scratch/tree/tests/$file"
        grep -q '# no replica' "$scratch/tree/tests/$file" ||
            die "$suite_dir/tests/$file is not laid out as in 7.2"
    done
}

# Kills all processes of the running unit: its process group and its session. Also kills daemonized
# servers. They have left both, but their directory is in the scratch tree.
stop_unit() {
    local pid fields
    [ -n "$unit_session" ] || return 0
    kill -KILL -- "-$unit_session" 2>/dev/null
    for pid in /proc/[0-9]*; do
        pid=${pid#/proc/}
        if [[ $(readlink "/proc/$pid/cwd" 2>/dev/null) == "$scratch"/* ]]; then
            kill -KILL "$pid" 2>/dev/null
            continue
        fi
        fields=$(cat "/proc/$pid/stat" 2>/dev/null) || continue
        fields=${fields##*) }
        # shellcheck disable=SC2086 # Each field becomes an argument.
        set -- $fields
        [ "${4:-}" = "$unit_session" ] && kill -KILL "$pid" 2>/dev/null
    done
    wait "$unit_session" 2>/dev/null
    unit_session=
}

# Opens the lock file of a range of ports, and sets $lock to its file descriptor.
open_lock() {
    local file=${TMPDIR:-/tmp}/redis-tests-$UID.$1.lock
    exec {lock}>"$file" || die "cannot write $file"
}

# Sets $base to the first port of the unit, and holds $lock so that no other run takes the same
# range. The test harness itself listens on $base - 32. If that port is in use, an upstream test run
# without our locks is active.
claim_base_port() {
    local try
    while :; do
        for try in {0..10}; do
            base=$((21111 + ($$ + try) % 11 * 1000))
            open_lock "$base"
            if flock -n "$lock" && ! (exec 3<>"/dev/tcp/127.0.0.1/$((base - 32))") 2>/dev/null; then
                return
            fi
            exec {lock}>&-
        done
        sleep 1
    done
}

# The test that began last. The suite writes its name into the logs of the servers.
running_test() {
    local newest
    # shellcheck disable=SC2012 # The suite chooses plain names.
    newest=$(ls -t "$scratch"/tree/tests/tmp/*/stdout 2>/dev/null | head -n 1)
    [ -z "$newest" ] ||
        sed -nE 's/^### Starting (server for )?test (.*) in tests\/.*/\2/p' "$newest" | tail -n 1
}

# Runs a unit once, and writes its output to $log. Sets $ended to done, limit or stall. After a
# stall, $hanging names the test.
run_once() {
    local unit=$1 base lock start size=-1 changed now_size
    # Upstream's cluster tests have fixed ports, so only one runs at a time.
    if [[ $unit == cluster:* ]]; then
        open_lock cluster
        flock "$lock"
    else
        claim_base_port
    fi
    start=$SECONDS changed=$SECONDS
    : >"$log"
    if [[ $unit == cluster:* ]]; then
        set -- tests/cluster/run.tcl $tls_option --single "${unit#cluster:}.tcl"
    else
        set -- tests/test_helper.tcl --single "$unit" --clients 1 --durable \
            --baseport "$base" --portcount 1000 --skipfile "$skipfile" $tls_option
    fi
    (cd "$scratch/tree" && TERM=dumb exec setsid tclsh "$@") \
        >"$log" 2>&1 </dev/null {lock}>&- &
    unit_session=$!
    ended=done
    while kill -0 "$unit_session" 2>/dev/null; do
        now_size=$(stat -c %s "$log")
        [ "$now_size" = "$size" ] || { size=$now_size; changed=$SECONDS; }
        [ $((SECONDS - start)) -lt "$limit" ] || { ended=limit; break; }
        [ $((SECONDS - changed)) -lt "$stall" ] || { ended=stall; break; }
        sleep 0.1
    done
    hanging=
    [ $ended != stall ] || hanging=$(running_test)
    stop_unit
    exec {lock}>&-
    rm -rf "$scratch"/tree/tests/tmp/* "$scratch"/tree/tests/cluster/tmp/*
}

# Prints why the run in $log did not reach its end, or nothing.
early_ending() {
    case $ended in
        limit) echo "ran longer than $limit seconds" ;;
        stall) echo "made no progress for $stall seconds" ;;
        *) grep -aEq '^( *The End|GOOD! No errors|WARNING [0-9]+ test)' "$log" ||
            { sed -n 's/^\[exception\]: //p' "$log"; echo "see --failures"; } | head -n 1 ;;
    esac
}

# Prints "ok<TAB>NAME" or "failed<TAB>NAME" for each test in $log. A test may print its
# progress, which then stands before its result.
results() {
    if [[ $1 == cluster:* ]]; then
        sed -nE 's/^[0-9:]*> (.*): FAILED: .*/failed\t\1/p; t
                 s/^FAILED: .*/failed\t(outside of a test)/p; t
                 s/^([0-9:]*> (.*): )?.*OK$/ok\t\2/p' "$log"
    else
        sed -nE '/^ *The End/q
                 s/^[^[]*\[ok\]: (.*) \([0-9]+ ms\)$/ok\t\1/p; t
                 s/^[^[]*\[ok\]: /ok\t/p; t
                 s/^[^[]*\[err\]: (.*) in tests\/.*/failed\t\1/p; t
                 s/^[^[]*\[err\]: .*/failed\t(outside of a test)/p' "$log"
    fi
}

# Prints the messages of failed tests.
print_failures() {
    if [[ $1 == cluster:* ]]; then
        grep -a -A 12 'FAILED: ' "$log" | sed 's/^/        /'
        return
    fi
    awk '/^ *The End/ { exit }
         /^[^[]*\[(err|exception)\]: / { left = 14 }
         /^ERROR:$/ { left = 6 }
         /^\[(ok|ignore|skip|testing|ready)\]: / { left = 0 }
         left-- > 0 { print "        " substr($0, 1, 400) }' "$log"
}

ask_list() {
    local question=$1 unit=$2
    shift 2
    awk -v question="$question" -v suite="$suite" -v unit="$unit" \
        -f "$here/upstream/list.awk" "$here/upstream/not-passed.txt" "$@"
}

# Runs a unit until no further test hangs, or until --reruns is reached. With --isolate, each further
# run also leaves out the first test that failed, because later failures may be its consequences.
run_unit() {
    local unit=$1 run=0 started=$SECONDS culprit stem=$scratch/logs/${1//\//_}
    skipfile=$stem.skip log=$stem.log
    ask_list skipped "$unit" >"$skipfile" || exit 2
    : >"$stem.results"
    while :; do
        run_once "$unit"
        culprit=$hanging
        [[ $isolate = 0 || -n $culprit ]] ||
            culprit=$(results "$unit" | sed -n 's/^failed\t\([^(]\)/\1/p' | head -n 1)
        [[ -n $culprit && $unit != cluster:* ]] || break
        grep -Fxq -- "$culprit" "$skipfile" && break
        printf 'failed\t%s\n' "$culprit" >>"$stem.results"
        [ -z "$hanging" ] || echo "$unit hangs in: $hanging"
        [ $((run += 1)) -le "$reruns" ] || break
        printf '%s\n' "$culprit" >>"$skipfile"
        [ $failures = 0 ] || print_failures "$unit" | head -n 14
    done
    ending=$(early_ending)
    results "$unit" >>"$stem.results"
    [ -z "$ending" ] || printf 'failed\t(the unit ends early)\n' >>"$stem.results"
    ask_list judge "$unit" "$stem.results" >"$stem.verdicts"
    print_unit "$unit" "$stem" $((SECONDS - started))
}

print_row() {
    printf '%-42s %6s %6s %7s %9s %6s\n' "$@"
}

# Prints the result of a unit, and adds it to the files $scratch/counts and $scratch/unlisted.
print_unit() {
    local unit=$1 stem=$2 seconds=$3 ok baseline listed unlisted
    ok=$(grep -ac '^ok' "$stem.results")
    listed=$(grep -ac '^listed' "$stem.verdicts")
    unlisted=$(grep -ac '^unlisted' "$stem.verdicts")
    baseline=$(awk -F '\t' -v unit="$unit" '$1 == unit { print $2 }' "$baselines")
    print_row "$unit" "$ok" "${baseline:--}" "$listed" "$unlisted" "${seconds}s"
    sed -n 's/^unlisted\t/    failed: /p; s/^passes\t/    passes, but is listed: /p' "$stem.verdicts"
    [ -z "$ending" ] || echo "    the unit ended early: ${ending:0:150}"
    if [ $failures = 1 ]; then
        print_failures "$unit"
        [ -z "$ending" ] || tail -n 25 "$log" | sed 's/^/        /'
    fi
    echo "$unit $ok ${baseline:-0} $listed $unlisted" >>"$scratch/counts"
    sed -n "s|^unlisted\t|$suite fails $unit |p" "$stem.verdicts" >>"$scratch/unlisted"
    [ -z "$report" ] || printf '%s\t%d\n' "$unit" "$ok" >>"$report"
}

# A unit counts with at most as many tests as the real server passes. Redis's cluster tests are a
# suite of their own.
print_totals() {
    # shellcheck disable=SC2046 # Each sum becomes an argument.
    print_row total $(awk '{ for (i = 2; i <= 5; i++) sum[i] += $i }
                           END { print sum[2], sum[3], sum[4], sum[5] }' "$scratch/counts")
    awk -v real="$real_name" '
        $3 > 0 { group = $1 ~ /^cluster:/ ? "cluster tests" : "tests"
                 ours[group] += $2 < $3 ? $2 : $3; theirs[group] += $3 }
        END { for (group in theirs)
                  printf "passed %d of the %d %s that %s passes (%.1f %%)\n", ours[group],
                      theirs[group], group, real, 100 * ours[group] / theirs[group] }' "$scratch/counts"
    [ -s "$scratch/unlisted" ] || return 0
    printf '\nThese tests are not in redis-tests/upstream/not-passed.txt:\n\n'
    cat "$scratch/unlisted"
}

upstream_main() {
    local unit file
    identify_suite
    [ $all = 0 ] || mapfile -t names < <(cut -f 1 "$baselines")
    [ ${#names[@]} -gt 0 ] || die "name units, such as unit/type/string or cluster:00-base, or --all"
    for unit in "${names[@]}"; do
        file=$suite_dir/tests/${unit/#cluster:/cluster/tests/}.tcl
        [ -f "$file" ] || die "no unit $unit: $file is missing"
    done
    make_scratch_tree
    [ -z "$report" ] || : >"$report"
    print_row unit ok "$real_name" listed unlisted time
    for unit in "${names[@]}"; do
        run_unit "$unit"
    done
    print_totals
    [ $keep = 0 ] || echo "kept: $scratch"
    [ ! -s "$scratch/unlisted" ]
}

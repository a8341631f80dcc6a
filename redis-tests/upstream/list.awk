# Reads not-passed.txt, and answers a question about one unit. The variables `suite` and `unit`
# name the unit, and `question` is one of:
#
#   skipped   prints the patterns for upstream's --skipfile
#   judge     reads a second file with lines "ok<TAB>NAME" and "failed<TAB>NAME", and prints
#             "listed<TAB>NAME" or "unlisted<TAB>NAME" for each failed test, and "passes<TAB>NAME"
#             for each line of the list whose tests all passed

function regexp_of(name) {
    gsub(/[][\\.^$+?(){}|]/, "\\\\&", name)
    gsub(/\*/, ".*", name)
    return "^" name "$"
}

function refuse(why) {
    printf "%s:%d: %s\n", FILENAME, FNR, why >"/dev/stderr"
    refused = 1
    exit 2
}

NR == FNR {
    if (NF == 0) { has_reason = 0; next }
    if (/^#/) { has_reason = 1; next }
    if (!has_reason) refuse("this paragraph has no reason")
    if (NF < 4 || $1 !~ /^(redis|valkey)$/ || $2 !~ /^(fails|varies|skipped)$/)
        refuse("expected SUITE HOW UNIT NAME")
    if ($1 != suite || $3 != unit) next
    how[++lines] = $2
    sub(/^[^ ]+ +[^ ]+ +[^ ]+ +/, "")
    names[lines] = $0
    patterns[lines] = regexp_of($0)
    if (question == "skipped" && how[lines] == "skipped") print "/" patterns[lines]
    next
}

{
    name = substr($0, length($1) + 2)
    gsub(/^ +| +$/, "", name)
    listed = 0
    for (i = 1; i <= lines; i++) {
        if (name !~ patterns[i]) continue
        listed = 1
        seen[i, $1] = 1
    }
    if ($1 == "failed" && !printed[name]++) print (listed ? "listed" : "unlisted") "\t" name
}

END {
    if (refused) exit 2
    for (i = 1; question == "judge" && i <= lines; i++)
        if (how[i] == "fails" && !((i, "failed") in seen) && ((i, "ok") in seen || names[i] ~ /^\(/))
            print "passes\t" names[i]
}

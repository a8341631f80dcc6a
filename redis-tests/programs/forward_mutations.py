#!/usr/bin/env python3
"""Disables each rule of src/proxy in turn. Some simulator seed must fail for each.

    forward_mutations.py [--check] [NAME...]
"""

import sys

sys.dont_write_bytecode = True
from mutations import SIMULATOR, run_with_tests

# Each seed runs all variants of a scenario.
SEEDS = range(40)

# A name, a scenario, a file, an expression, and its replacement.
MUTATIONS = [
    ("1-repeats-writes", "broken_links", "proxy/batch/receive.rs",
     "unanswered.any(|sub| !sub.traits.is_repeatable)", "false"),
    ("2-trusts-error-texts", "pipelines_keep", "proxy/batch/receive.rs", "Refusal::parse(&reply)",
     'Refusal::parse(&reply).or(reply.starts_with(b"-MOVED").then_some(Refusal::Behind))'),
    ("3-runs-the-rest", "pipelines_keep", "engine/dispatch/proxy/upstream.rs",
     "link.verdict = «BatchVerdict::Refused»", "BatchVerdict::Runs"),
    ("4-runs-beside-a-batch", "pipelines_keep", "engine/dispatch/proxy/routing.rs",
     "if «core.proxy.has_open_batch(client)» {\n        return Some(",
     "core.proxy.has_open_batch(client) "
     "&& !matches!(decide(core, client, table, request), Ok(Step::RunHere))"),
    ("5-ignores-the-bus", "a_read_outlasts", "proxy/traffic.rs",
     "self.links.lost_nodes(env)", "Vec::new()"),
    ("5-keeps-dead-links", "dropped_links", "proxy/links.rs", "if «was_connecting» &&", "false"),
    ("5-always-waits", "requests_for_a_lost", "proxy/batch/receive.rs",
     "outages.is_lasting(slot, env.cluster, env.now_ms)", "false"),
    ("5-retries-for-nobody", "a_request_is_not", "proxy/lib.rs",
     "session.is_abandoned = «true»", "false"),
    ("polls-have-no-deadline", "a_silent_node", "proxy/failures.rs",
     "deadline_ms <= env.now_ms", "false"),
    ("feeds-are-not-merged", "listeners_miss", "proxy/feeds/order.rs",
     "if «self.is_awaited(position)»", "false"),
    ("publishers-run-concurrently", "listeners_miss", "proxy/batch/send.rs",
     "earlier_publishers.add(node)", "true"),
    ("gaps-close-nobody", "listeners_miss", "clients/feeds.rs",
     "self.close_standalone_subscribers(reason)", "()"),
    ("invalidations-are-not-repeated", "listeners_miss", "proxy/traffic.rs",
     "!early.is_empty()", "false"),
    ("caches-ignore-slot-moves", "a_cached_miss", "engine/core/clients.rs",
     "self.clients.tracking().lags_behind(cluster)", "false"),
]


def runs_of(scenario):
    return [(SIMULATOR, f"scenarios::proxy_mode::{scenario}", {"SEEDS": str(seed)}) for seed in SEEDS]


if __name__ == "__main__":
    run_with_tests("proxy", [(name, runs_of(scenario), (file, place, new))
                             for name, scenario, file, place, new in MUTATIONS])

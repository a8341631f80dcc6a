//! The autopilot warns for as long as nodes are configured differently.

use cluster::autopilot::IssueCause;
use cluster::planner::PlanWarning;

use super::super::{MAX_WAIT, Scenario};
use crate::simulation::for_each_seed;

#[test]
fn a_warning_lasts_as_long_as_the_nodes_differ() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, "");
        let warnings = || scenario.inside(0, |server| server.core.autopilot_status().warnings);
        assert_eq!(warnings(), []);

        let library =
            r##"FUNCTION LOAD "#!lua name=a\nredis.register_function('a', function() end)""##;
        for (request, name, nodes) in [
            ("CONFIG SET maxmemory-policy allkeys-lru", "maxmemory-policy", scenario.members()),
            (
                "CONFIG SET maxmemory-db-policy '1 noeviction'",
                "maxmemory-db-policy",
                scenario.members(),
            ),
            ("ACL SETUSER shop on >secret +get ~*", "users", scenario.members()),
            ("ACL SETUSER shop +set", "users", scenario.members()),
            (library, "functions", scenario.primaries()),
        ] {
            scenario.order(nodes[0], request);
            let is_about_it = |cause: &IssueCause| match cause {
                IssueCause::Plan(PlanWarning::DifferentSetting { name: found, .. }) => {
                    found == name
                }
                _ => false,
            };
            let is_named = || matches!(&warnings()[..], [only] if is_about_it(&only.cause));
            scenario.run_until(request, MAX_WAIT, is_named);

            // Reports never depend on passwords, so a different password does not count as a
            // difference.
            let request = request.replace(">secret", ">other");
            for &node in &nodes[1..] {
                scenario.order(node, &request);
            }
            scenario.run_until("the end of the warning", MAX_WAIT, || warnings().is_empty());
        }
    });
}

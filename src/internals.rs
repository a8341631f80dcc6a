//! The private modules that `benches/parts` measures. Any release may change them.
//!
//! They are behind a feature, because the compiler reports no dead code in what is exported.

macro_rules! export {
    ($($module:ident),+) => {
        $(pub mod $module {
            pub use crate::$module::*;
        })+
    };
}

export!(
    autopilot, base, clients, cluster, commands, core, data, dispatch, http, keyspace, planner,
    resp, shard, value
);

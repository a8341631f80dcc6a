//! Features of Redis or Valkey that this version or this build does not have, and the directives
//! that need them. A configuration that needs such a feature is refused, whereas one that only
//! tunes it is accepted.

use base::alloc::FINDS_SPARSE_SLABS;
use base::io::platform::IS_LINUX;

use super::directive::{Directive, row};
use super::directives::plain;
use super::{Config, OomScoreAdj};

/// The directives of Redis 8.10 and later that tune a missing feature. Nothing reads their values,
/// so they need no fields in [`Config`].
pub(super) static TUNING: &[Directive] = &[
    ignored_number(
        "hash-min-template-entries",
        "Minimum number of fields for a write to make a hash compact.",
    ),
    ignored_number(
        "hash-max-template-entries",
        "Maximum number of fields for a write to make a hash compact.",
    ),
    ignored_number(
        "hash-rdb-load-min-template-entries",
        "Minimum number of fields for a loaded hash to become compact.",
    ),
    ignored_number(
        "hash-rdb-load-max-template-entries",
        "Maximum number of fields for a loaded hash to become compact.",
    ),
    ignored_number(
        "hash-rdb-load-template-disassembly-threshold",
        "Minimum number of loaded hashes with the same fields for them to stay compact.",
    ),
    ignored_number("repl-compression", "Compression level of the replication stream."),
    ignored_number(
        "compression-max-latency",
        "Milliseconds for which compression may delay the replication stream.",
    ),
    Directive::fixed("bitmap-default-roaring", "no", "Whether new bitmaps are compressed."),
    Directive::fixed("stream-stats", "no", "Whether INFO has histograms of consumer groups."),
    Directive::fixed("off-cpu-tracking", "no", "Whether the slow log measures CPU time."),
];

const fn ignored_number(name: &'static str, description: &'static str) -> Directive {
    let row = row(name, plain(0, isize::MAX as i128)).hidden().sharable().without_effect();
    Directive::of_module(row, 0, description)
}

/// A missing feature.
pub(super) struct Feature {
    /// The directive that needs the feature.
    pub(super) name: &'static str,
    /// The error message for the directive.
    pub(super) message: &'static str,
    /// Whether the configuration needs the feature.
    wanted: fn(&Config) -> bool,
}

/// When you add a feature, remove its lines here.
const MISSING: &[Feature] = &[
    Feature {
        name: "locale-collate",
        message: "a locale other than C is not supported yet",
        wanted: |config| !sorts_bytes(&config.locale_collate),
    },
    Feature {
        name: "rdma-port",
        message: "RDMA is not supported",
        wanted: |config| config.rdma_port != 0,
    },
    Feature {
        name: "tls-expected-peer-name",
        message: "checking the name in a peer's certificate is not supported",
        wanted: |config| config.tls_expected_peer_name.is_some(),
    },
    Feature {
        name: "activedefrag",
        message: "Active defragmentation cannot be enabled: it requires a Redis server compiled \
                  with a modified Jemalloc like the one shipped by default with the Redis \
                  source distribution",
        wanted: |config| config.activedefrag && !FINDS_SPARSE_SLABS,
    },
];

/// The features that are missing on macOS.
const LINUX_ONLY: &[Feature] = &[
    linux_only("server_cpulist", |config| config.server_cpulist.is_some()),
    linux_only("bio_cpulist", |config| config.bio_cpulist.is_some()),
    linux_only("aof_rewrite_cpulist", |config| config.aof_rewrite_cpulist.is_some()),
    linux_only("bgsave_cpulist", |config| config.bgsave_cpulist.is_some()),
    linux_only("socket-mark-id", |config| config.socket_mark_id != 0),
    linux_only("oom-score-adj", |config| config.oom_score_adj != OomScoreAdj::No),
];

const fn linux_only(name: &'static str, wanted: fn(&Config) -> bool) -> Feature {
    Feature { name, message: "this directive is only supported on Linux", wanted }
}

/// Whether this locale compares strings byte by byte. SORT ALPHA always compares bytes here.
fn sorts_bytes(locale: &[u8]) -> bool {
    matches!(locale, b"" | b"C" | b"POSIX")
}

impl Config {
    /// The first missing feature that the configuration needs.
    pub(super) fn missing_feature(&self) -> Option<&'static Feature> {
        let on_this_system = if IS_LINUX { &[] } else { LINUX_ONLY };
        MISSING.iter().chain(on_this_system).find(|feature| (feature.wanted)(self))
    }
}

//! Features of Redis or Valkey that this version or this build does not have, and the directives
//! that need them. A configuration that needs such a feature is refused.

use base::alloc::FINDS_SPARSE_SLABS;

use super::Config;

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
        name: "activedefrag",
        message: "Active defragmentation cannot be enabled: it requires a Redis server compiled \
                  with a modified Jemalloc like the one shipped by default with the Redis \
                  source distribution",
        wanted: |config| config.activedefrag && !FINDS_SPARSE_SLABS,
    },
];

/// Whether this locale compares strings byte by byte. SORT ALPHA always compares bytes here.
fn sorts_bytes(locale: &[u8]) -> bool {
    matches!(locale, b"" | b"C" | b"POSIX")
}

impl Config {
    /// The first missing feature that the configuration needs.
    pub(super) fn missing_feature(&self) -> Option<&'static Feature> {
        MISSING.iter().find(|feature| (feature.wanted)(self))
    }
}

//! The list of modules. Each is a crate in this directory and a cargo feature, and this is the only
//! file that depends on these features. `engine::module` defines the interface that they implement.

use config::module_registry::OmittedModule;
use engine::module::Module;

static INCLUDED: &[&Module] = &[
    #[cfg(feature = "array")]
    &array::MODULE,
    #[cfg(feature = "json")]
    &json::MODULE,
    #[cfg(feature = "bloom")]
    &bloom::MODULE,
    #[cfg(feature = "count-min")]
    &count_min::MODULE,
    #[cfg(feature = "cuckoo")]
    &cuckoo::MODULE,
    #[cfg(feature = "t-digest")]
    &t_digest::MODULE,
    #[cfg(feature = "top-k")]
    &top_k::MODULE,
    #[cfg(feature = "vector-set")]
    &vector_set::MODULE,
    #[cfg(feature = "search")]
    &search::MODULE,
    #[cfg(feature = "time-series")]
    &time_series::MODULE,
];

static OMITTED: &[OmittedModule] = &[
    #[cfg(not(feature = "array"))]
    ARRAY,
    #[cfg(not(feature = "json"))]
    JSON,
    #[cfg(not(feature = "bloom"))]
    BLOOM,
    #[cfg(not(feature = "count-min"))]
    COUNT_MIN,
    #[cfg(not(feature = "cuckoo"))]
    CUCKOO,
    #[cfg(not(feature = "t-digest"))]
    T_DIGEST,
    #[cfg(not(feature = "top-k"))]
    TOP_K,
    #[cfg(not(feature = "vector-set"))]
    VECTOR_SET,
    #[cfg(not(feature = "search"))]
    SEARCH,
    #[cfg(not(feature = "time-series"))]
    TIME_SERIES,
];

const ARRAY: OmittedModule = OmittedModule {
    feature: "array",
    groups: &["array"],
    commands: &[
        "ARCOUNT",
        "ARDEL",
        "ARDELRANGE",
        "ARGET",
        "ARGETRANGE",
        "ARGREP",
        "ARINFO",
        "ARINSERT",
        "ARLASTITEMS",
        "ARLEN",
        "ARMGET",
        "ARMSET",
        "ARNEXT",
        "AROP",
        "ARRING",
        "ARSCAN",
        "ARSEEK",
        "ARSET",
    ],
    type_name: Some("array"),
    definition_fields: &[],
    item_prefix: None,
};

const JSON: OmittedModule = OmittedModule {
    feature: "json",
    groups: &["json"],
    commands: &["JSON."],
    type_name: Some("ReJSON-RL"),
    definition_fields: &[],
    item_prefix: None,
};

const BLOOM: OmittedModule = OmittedModule {
    feature: "bloom",
    groups: &["bloom"],
    commands: &["BF."],
    type_name: Some("MBbloom--"),
    definition_fields: &[],
    item_prefix: None,
};

const COUNT_MIN: OmittedModule = OmittedModule {
    feature: "count-min",
    groups: &["cms"],
    commands: &["CMS."],
    type_name: Some("CMSk-TYPE"),
    definition_fields: &[],
    item_prefix: None,
};

const CUCKOO: OmittedModule = OmittedModule {
    feature: "cuckoo",
    groups: &["cuckoo"],
    commands: &["CF."],
    type_name: Some("MBbloomCF"),
    definition_fields: &[],
    item_prefix: None,
};

const T_DIGEST: OmittedModule = OmittedModule {
    feature: "t-digest",
    groups: &["tdigest"],
    commands: &["TDIGEST."],
    type_name: Some("TDIS-TYPE"),
    definition_fields: &[],
    item_prefix: None,
};

const TOP_K: OmittedModule = OmittedModule {
    feature: "top-k",
    groups: &["topk"],
    commands: &["TOPK."],
    type_name: Some("TopK-TYPE"),
    definition_fields: &[],
    item_prefix: None,
};

const VECTOR_SET: OmittedModule = OmittedModule {
    feature: "vector-set",
    groups: &["vectorset"],
    commands: &[
        "VADD",
        "VCARD",
        "VDIM",
        "VEMB",
        "VGETATTR",
        "VINFO",
        "VISMEMBER",
        "VLINKS",
        "VRANDMEMBER",
        "VRANGE",
        "VREM",
        "VSETATTR",
        "VSIM",
    ],
    type_name: Some("vectorset"),
    definition_fields: &[],
    item_prefix: None,
};

const SEARCH: OmittedModule = OmittedModule {
    feature: "search",
    groups: &["search"],
    commands: &["FT."],
    type_name: Some("trietype0"),
    definition_fields: &["search-entry"],
    item_prefix: Some("search/"),
};

const TIME_SERIES: OmittedModule = OmittedModule {
    feature: "time-series",
    groups: &["timeseries"],
    commands: &["TS."],
    type_name: Some("TSDB-TYPE"),
    definition_fields: &[],
    item_prefix: None,
};

/// Registers the modules of this build. Calls after the first have no effect.
pub fn register() {
    engine::module::register(INCLUDED, OMITTED);
}

/// Makes the process behave like a build without any module. A test must call this before it
/// creates its first `Config`.
pub fn omit_all() {
    engine::module::register(
        &[],
        &[ARRAY, JSON, BLOOM, COUNT_MIN, CUCKOO, T_DIGEST, TOP_K, VECTOR_SET, SEARCH, TIME_SERIES],
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_module_can_be_recognized_by_a_build_without_it() {
        for module in INCLUDED {
            let descriptions = [
                ARRAY,
                JSON,
                BLOOM,
                COUNT_MIN,
                CUCKOO,
                T_DIGEST,
                TOP_K,
                VECTOR_SET,
                SEARCH,
                TIME_SERIES,
            ];
            let description = descriptions.iter().find(|omitted| omitted.groups == module.groups);
            let description = description.expect(module.name);

            assert_eq!(description.type_name, module.types.first().map(|kind| kind.name));
            for command in module.commands {
                assert!(
                    description.has_command(command.full_name.as_bytes()),
                    "{}",
                    command.full_name
                );
            }
        }
    }
}

//! The file that stores the cluster-wide items, and the values of those items.

use cluster::shared::{SharedItems, read_file};
use config::{Flags, all_directives};
use engine::dispatch::sharing::apply;

use super::Seeds;
use super::bench::{Bench, CONFIG, table, with_bounded_memory};

/// The input is the file. Function libraries are not loaded, because their code might not
/// terminate.
pub fn shared_items(input: &[u8]) -> bool {
    let Ok((node, items)) = with_bounded_memory(input, || read_file(input)) else { return false };
    let shared = SharedItems::restored(items);
    assert_eq!(&read_file(&shared.to_file(node)).expect("a valid file").1, shared.items());

    let mut core = Bench::new().core;
    apply::directives_at_start(shared.items(), &mut core.config, |_, _| true);
    for directive in all_directives().filter(|directive| !directive.flags.contains(Flags::SHARABLE))
    {
        assert_eq!(directive.get(&core.config), directive.get(&CONFIG), "{}", directive.name);
    }
    apply::users_at_start(shared.items(), &mut core, table()).is_ok()
}

pub fn seeds() -> Seeds {
    let items = [
        ("user/app", r#"{"set":"on nopass ~a\u00ff* resetchannels -@all +get (~b &* +set)"}"#),
        ("user/old", r#""deleted""#),
        ("user/default", r#""forgotten""#),
        ("directive/maxmemory-db-policy", r#"{"set":"0 allkeys-lfu 1 noeviction"}"#),
        ("directive/maxmemory-policy", r#"{"set":"allkeys-lru"}"#),
        ("directive/client-output-buffer-limit", r#"{"set":"normal 1mb 0 0"}"#),
        ("directive/masterauth", r#"{"set":"secret"}"#),
        ("directive/dbfilename", r#"{"set":"other"}"#),
    ];
    let file = |(name, value)| {
        let node = "a".repeat(40);
        let version = r#"{"epoch":1,"number":2}"#;
        let item =
            format!(r#"{{"name":"{name}","version":{version},"value":{value},"generation":2}}"#);
        let horizon = format!(r#"{{"version":{version},"origin":7}}"#);
        format!(r#"1 {{"node":"{node}","items":[{item}],"horizon":{horizon}}}"#).into()
    };
    items.map(file).into()
}

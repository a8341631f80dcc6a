//! The manifest of a backup. The backup's snapshots are covered by the `rdb` target.

use cli::backup::manifest::{Manifest, with_checksum};

use super::Seeds;
use super::bench::with_bounded_memory;

/// The input is a manifest without its checksum.
pub fn backup(input: &[u8]) -> bool {
    let read = with_bounded_memory(input, || {
        Manifest::decode(input).or_else(|_| Manifest::decode(&with_checksum(input)))
    });
    if let Ok(manifest) = &read {
        assert_eq!(Manifest::decode(&manifest.encode()), read);
    }
    read.is_ok()
}

pub fn seeds() -> Seeds {
    let items = r#"[{"name":[117],"value":[111,110]},{"name":[],"value":null}]"#;
    vec![format!(r#"1 {{"sha256":["00","ff"],"items":{items}}}"#).into()]
}

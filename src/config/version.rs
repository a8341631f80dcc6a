//! The version numbers that the server reports, and the directive `redis-version`.

use scripting::RedisVersion;

use super::setting::{Before, Rewrite, Setting, SettingError};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The newest Redis version whose documented commands are all implemented, including those of its
/// modules. Client libraries choose commands by version, and some refuse to send newer ones.
/// `tests/server/reference.rs` checks the number.
///
/// A build without some modules reports the same version, as Redis does without its modules. A
/// lower one would make clients avoid core commands that are present.
pub const REDIS_VERSION: &str = "8.12.0";
/// The commit that the binary was built from. The build may set it in `REDIS_GIT_SHA1`.
pub const GIT_SHA1: &str = match option_env!("REDIS_GIT_SHA1") {
    Some(sha1) => sha1,
    None => "00000000",
};
/// Whether the source differed from that commit. If so, the build sets `REDIS_GIT_DIRTY`.
pub const GIT_DIRTY: bool = option_env!("REDIS_GIT_DIRTY").is_some();
/// The allocator's name in INFO and `--version`.
pub const MALLOC: &str = if cfg!(feature = "jemalloc") { "jemalloc-5.3.0" } else { "libc" };
pub const ARCH_BITS: u32 = usize::BITS;

/// Identifies the build by an FNV-1a hash of its versions, its commit and its allocator.
pub const fn build_id() -> u64 {
    const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

    let parts = [VERSION, REDIS_VERSION, GIT_SHA1, MALLOC];
    let mut hash = FNV_OFFSET_BASIS;
    let mut part = 0;
    while part < parts.len() {
        let bytes = parts[part].as_bytes();
        let mut i = 0;
        while i < bytes.len() {
            hash = (hash ^ bytes[i] as u64).wrapping_mul(FNV_PRIME);
            i += 1;
        }
        part += 1;
    }
    hash
}

/// The output of `--version`. It starts like Redis's, because scripts pick its words by position.
pub fn version_line() -> String {
    format!(
        "Redis server v={REDIS_VERSION} sha={GIT_SHA1}:{} malloc={MALLOC} bits={ARCH_BITS} \
         build={:x} (redis-rust {VERSION})",
        u8::from(GIT_DIRTY),
        build_id()
    )
}

/// The value of `redis-version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportedVersion {
    pub number: RedisVersion,
    /// Whether the configuration has the directive.
    is_explicit: bool,
}

impl ReportedVersion {
    /// Whether the operator has asked for this Redis version or a later one. Only then does a reply
    /// take a newer shape that would break older clients.
    pub fn is_set_to_at_least(self, version: [u8; 3]) -> bool {
        self.is_explicit && self.number.0 >= version
    }
}

/// The default of `redis-version`.
pub(super) fn default_version() -> ReportedVersion {
    let number = parse_version(REDIS_VERSION.as_bytes()).expect("REDIS_VERSION has three numbers");
    ReportedVersion { number, is_explicit: false }
}

fn parse_version(text: &[u8]) -> Option<RedisVersion> {
    let numbers = str::from_utf8(text).ok()?.split('.').map(|number| number.parse().ok());
    numbers.collect::<Option<Vec<u8>>>()?.try_into().ok().map(RedisVersion)
}

impl Setting for ReportedVersion {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "`major.minor.patch`".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let version = args.first().and_then(|text| parse_version(text));
        let number = version.ok_or("argument must be three numbers up to 255, such as 7.2.6")?;
        Ok(ReportedVersion { number, is_explicit: true })
    }

    fn show(&self, _: &()) -> Vec<u8> {
        self.number.to_string().into_bytes()
    }

    fn rewrite(&self, rule: &(), default: &Self) -> Rewrite {
        Rewrite::line(self.show(rule), self != default)
    }
}

//! The version numbers that the program reports. INFO, HELLO, LOLWUT, `--version` and the log all
//! use these constants.

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The version of Redis that this node behaves like.
pub const REDIS_VERSION: &str = "7.2.6";
/// The same version as one number, for scripts (Redis: REDIS_VERSION_NUM).
pub const REDIS_VERSION_NUM: u32 = 0x0007_0206;
/// The commit that the program was built from. The build may set it in `REDIS_GIT_SHA1`.
pub const GIT_SHA1: &str = match option_env!("REDIS_GIT_SHA1") {
    Some(sha1) => sha1,
    None => "00000000",
};
/// Whether the source differed from that commit. If so, the build sets `REDIS_GIT_DIRTY`.
pub const GIT_DIRTY: bool = option_env!("REDIS_GIT_DIRTY").is_some();
/// The allocator's name in INFO and `--version`.
pub const MALLOC: &str = if cfg!(feature = "jemalloc") { "jemalloc-5.3.0" } else { "libc" };
pub const ARCH_BITS: u32 = usize::BITS;

/// A number that identifies the build: a hash of its versions, its commit and its allocator.
pub const fn build_id() -> u64 {
    let parts = [VERSION, REDIS_VERSION, GIT_SHA1, MALLOC];
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    let mut part = 0;
    while part < parts.len() {
        let bytes = parts[part].as_bytes();
        let mut i = 0;
        while i < bytes.len() {
            hash = (hash ^ bytes[i] as u64).wrapping_mul(0x0000_0100_0000_01b3);
            i += 1;
        }
        part += 1;
    }
    hash
}

/// The output of `--version`. The line begins as in Redis, because scripts read its words by their
/// position.
pub fn version_line() -> String {
    format!(
        "Redis server v={REDIS_VERSION} sha={GIT_SHA1}:{} malloc={MALLOC} bits={ARCH_BITS} \
         build={:x} (redis-rust {VERSION})",
        u8::from(GIT_DIRTY),
        build_id()
    )
}

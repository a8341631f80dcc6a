//! Tells the binary whether it is a release build, so that a slower build can warn at startup.

fn main() {
    // Cargo reports "debug" for every profile that inherits from `dev`, including `quick`.
    let profile = std::env::var("PROFILE").expect("Cargo sets PROFILE");
    println!("cargo::rustc-env=REDIS_RUST_PROFILE={profile}");
    println!("cargo::rerun-if-changed=src/build.rs");
}

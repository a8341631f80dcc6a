//! Tells a crate whether it is part of a release build. Several crates share this script.
//!
//! All other builds get `cfg(testing)`, which adds the simulated I/O and the helpers that the tests
//! of other crates need. A Cargo feature cannot do that job: `cargo test` would enable it and
//! `cargo run` would not, so the two could not share their compiled crates.

fn main() {
    // Cargo reports "debug" for every profile that inherits from `dev`.
    let profile = std::env::var("PROFILE").expect("Cargo sets PROFILE");

    // The binary warns at startup if it is not a release build.
    println!("cargo::rustc-env=REDIS_RUST_PROFILE={profile}");
    if profile != "release" {
        println!("cargo::rustc-cfg=testing");
    }

    // Without this line, Cargo would run the script again whenever any file of the crate changes.
    println!("cargo::rerun-if-env-changed=PROFILE");
}

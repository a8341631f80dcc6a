//! Runs the target that `FUZZ_TARGET` names. All targets share this binary, so it is linked once.
//! With `FUZZ_SEEDS_TO`, the binary only writes the seeds of each target into a directory there.
#![no_main]

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, process};

use redis_rust_simulator::fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("FUZZ_TARGET").expect("FUZZ_TARGET is set");
    TARGETS.iter().find(|target| target.name == name).expect("FUZZ_TARGET names a target")
});

fn write_seeds_if_asked() {
    let Some(corpus) = env::var_os("FUZZ_SEEDS_TO") else { return };
    for target in TARGETS {
        let folder = Path::new(&corpus).join(target.name);
        fs::create_dir_all(&folder).unwrap();
        for (number, seed) in target.seeds().iter().enumerate() {
            fs::write(folder.join(number.to_string()), seed).unwrap();
        }
    }
    process::exit(0);
}

libfuzzer_sys::fuzz_target!(init: write_seeds_if_asked(), |input: &[u8]| {
    (TARGET.run)(input);
});

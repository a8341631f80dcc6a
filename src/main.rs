//! The binary. Its code is in `program.rs`, where it can use the private modules of the library.

fn main() -> std::process::ExitCode {
    redis_rust::main()
}

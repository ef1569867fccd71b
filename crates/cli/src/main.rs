//! The entry point of `jeton`. All other code is in the library, which Cargo can compile in
//! parallel with the server crates.

fn main() -> std::process::ExitCode {
    jeton_cli::main()
}

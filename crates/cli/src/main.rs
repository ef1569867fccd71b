//! The program's entry point. It only calls the library, which compiles in parallel with the
//! server.

fn main() -> std::process::ExitCode {
    jeton_cli::main()
}

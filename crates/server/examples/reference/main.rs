//! Generates the reference pages in `docs/` from the source:
//!
//! ```sh
//! cargo run --example reference -- metrics > docs/reference/metrics.md
//! cargo run --example reference -- openapi > docs/openapi.json
//! cargo run --example reference -- operations  # writes a folder
//! cargo run --example reference -- monitoring  # also writes alerts.md
//! ```

use std::io;
use std::path::Path;
use std::process::ExitCode;

#[allow(dead_code, reason = "the tests of the server use the rest")]
mod monitoring;
#[allow(dead_code, reason = "the tests of the server use the rest")]
mod operations;

fn main() -> ExitCode {
    let page = match std::env::args().nth(1).as_deref() {
        Some("metrics") => jeton_server::metrics::list::reference(),
        Some("openapi") => jeton_server::openapi(),
        Some("operations") => return write_operations(),
        Some("monitoring") => return write_monitoring(),
        _ => {
            eprintln!("expected an argument: metrics, openapi, operations or monitoring");
            // 64 is `EX_USAGE` in sysexits.h.
            return ExitCode::from(64);
        }
    };

    print!("{page}");
    ExitCode::SUCCESS
}

#[allow(clippy::disallowed_methods)] // this tool never runs on a simulated disk
fn write_monitoring() -> ExitCode {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let pages = [
        (monitoring::DASHBOARD, monitoring::dashboard()),
        (monitoring::RULES, monitoring::rules()),
        (monitoring::ALERTS_PAGE, monitoring::alerts()),
    ];

    for (file, page) in pages {
        if let Err(error) = std::fs::write(root.join(file), page) {
            eprintln!("{file}: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Writes a page for each operation, and deletes the pages of removed operations.
fn write_operations() -> ExitCode {
    let errors = operations::validation_errors();
    if !errors.is_empty() {
        eprintln!("{}", errors.join("\n"));
        return ExitCode::FAILURE;
    }

    match write_pages() {
        Ok(count) => {
            eprintln!("{count} pages");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

#[allow(clippy::disallowed_methods)] // this tool never runs on a simulated disk
fn write_pages() -> io::Result<usize> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let responses_dir = root.join(operations::FOLDER).join("answers");
    let pages = operations::pages(&|name| {
        std::fs::read_to_string(responses_dir.join(format!("{name}.json"))).ok()
    });

    // Delete the pages of operations that no longer exist.
    let folder = root.join("docs/reference/operations");
    std::fs::create_dir_all(&folder)?;
    for entry in std::fs::read_dir(&folder)? {
        let entry = entry?;
        if !pages.contains_key(&*entry.file_name().to_string_lossy()) {
            std::fs::remove_file(entry.path())?;
        }
    }

    for (name, page) in &pages {
        std::fs::write(folder.join(name), page)?;
    }
    Ok(pages.len())
}

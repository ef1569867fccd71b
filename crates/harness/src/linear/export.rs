//! Writes checked histories as JSON, for `scripts/judge-histories`.
//!
//! ```text
//! {"model": "Lock", "linearizable": true, "calls": [
//!   {"caller": 0, "invoked": 3, "returned": 8,
//!    "operation": {"do": "Acquire", "holder": 1, "answer": {"is": "Granted", "of": 2048}}}, …]}
//! ```

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::json;

use super::{History, Linearizability, Operation};

/// Writes a history and its verdict to a new file in the directory that the environment variable
/// `JETON_LINEAR_HISTORIES` names. Does nothing if the variable is not set.
#[allow(clippy::disallowed_methods)] // the file belongs to the test alone
pub(super) fn write<O: Operation>(History(calls): &History<O>, verdict: &Linearizability<O>) {
    static NEXT_FILE_NUMBER: AtomicU64 = AtomicU64::new(0);
    let Some(dir) = std::env::var_os("JETON_LINEAR_HISTORIES") else { return };

    let model = std::any::type_name::<O>().rsplit("::").next();
    let linearizable = match verdict {
        Linearizability::Linearizable => Some(true),
        Linearizability::Contradiction(_) => Some(false),
        Linearizability::Undecided => None,
    };
    let history = json!({ "model": model, "linearizable": linearizable, "calls": calls });

    let process_id = std::process::id();
    let number = NEXT_FILE_NUMBER.fetch_add(1, Ordering::Relaxed);
    let path = Path::new(&dir).join(format!("{process_id}-{number}.json"));
    if let Err(error) = std::fs::write(&path, history.to_string()) {
        panic!("can't write {} (JETON_LINEAR_HISTORIES): {error}", path.display());
    }
}

//! Runs the script from the manual's curl page.

use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::world::TestWorld;

const PAGE: &str = "docs/clients/curl.md";
/// The secret of the OAuth client `web`, and its SHA-256 hash.
const SECRET: &str = "5b1f0c9a7e3d4826b0c1d2e3f4a5968778695a4b3c2d1e0f";
const HASH: &str = "f8f9f83d045a7c65ea6bd349ef8aaf734ca065ec80b82d74a0a51659b11065e1";

#[tokio::test]
async fn curl_example_prints_the_documented_output() -> Result<()> {
    let permissions = r#"revoke = "own", introspect = "own""#;
    let clients =
        format!(r#"[{{ id = "web", tenant = "acme", secret_sha256 = "{HASH}", {permissions} }}]"#);
    let world = TestWorld::new(&["--gateway-clients", &clients]).await?;

    // Take the page's first shell block, and replace its first line with this cluster's addresses.
    let page = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    let page = std::fs::read_to_string(page)?;
    let block = page.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next());
    let nodes = world.cluster.endpoints().join(" ").replace("http://", "");
    let (first_line, commands) =
        block.context("no shell block")?.split_once('\n').context("the block is empty")?;
    assert!(first_line.starts_with("NODES=("), "{first_line}");

    let dir = tempfile::tempdir()?;
    let script = format!("set -euo pipefail\nNODES=({nodes})\n{commands}");
    let output = Command::new("bash")
        .args(["-c", &script])
        .current_dir(&dir)
        .env("SECRET", SECRET)
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        bail!("{text}\n{}", String::from_utf8_lossy(&output.stderr));
    }

    for expected in [
        "rotations: 1\n",
        "replays: 99\n",
        "successors: 1\n",
        "\"active\":true",
        "{\"active\":false}",
    ] {
        assert!(text.contains(expected), "{PAGE} documents {expected:?}: {text}");
    }
    Ok(())
}

//! Tests the configuration and startup errors. A node that can't start must print the cause and the
//! remedy, and exit with a code that scripts can distinguish.

use std::process::{Command, Output};

use anyhow::Result;
use tempfile::TempDir;

use crate::world::{TestWorld, binary};

fn jeton(args: &[&str]) -> Result<Output> {
    Ok(Command::new(binary()?).args(args).env_clear().output()?)
}

fn output_text(output: &Output) -> String {
    let text = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
    String::from_utf8_lossy(&text).into_owned()
}

#[test]
fn config_reference_matches_the_default_config() -> Result<()> {
    let printed_config = output_text(&jeton(&["config", "default"])?);
    let file =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/jeton.toml");
    let documented_config = std::fs::read_to_string(file)?;
    assert_eq!(
        documented_config, printed_config,
        "run `jeton config default > docs/reference/jeton.toml`"
    );
    Ok(())
}

#[test]
fn unknown_config_key_is_named_in_the_error() -> Result<()> {
    let dir = TempDir::new()?;
    let file = dir.path().join("jeton.toml");
    std::fs::write(&file, "data_dirr = \"/tmp/x\"\n")?;

    let output = jeton(&["server", "--config", &file.display().to_string()])?;
    let message = output_text(&output);
    // 78 is EX_CONFIG in sysexits.h.
    assert_eq!(output.status.code(), Some(78), "{message}");
    assert!(message.contains("data_dirr") && message.contains("data_dir"), "{message}");
    assert!(message.contains("jeton.toml"), "the file is not named: {message}");
    Ok(())
}

#[tokio::test]
async fn node_refuses_to_start_if_its_port_or_data_directory_is_in_use() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let used_address = world.cluster.endpoints().remove(0);
    let used_address = used_address.trim_start_matches("http://");
    let dir = TempDir::new()?;
    let unused_dir = dir.path().display().to_string();

    let port_conflict = jeton(&[
        "server",
        "--data-dir",
        &unused_dir,
        "--client-listen",
        used_address,
        "--peer-listen",
        "127.0.0.1:0",
    ])?;
    let message = output_text(&port_conflict);
    // 75 is EX_TEMPFAIL in sysexits.h.
    assert_eq!(port_conflict.status.code(), Some(75), "{message}");
    assert!(message.contains(used_address), "the address is not named: {message}");

    let used_dir = world.cluster.data_dir(0).display().to_string();
    let dir_conflict = jeton(&[
        "server",
        "--data-dir",
        &used_dir,
        "--client-listen",
        "127.0.0.1:0",
        "--peer-listen",
        "127.0.0.1:0",
    ])?;
    let message = output_text(&dir_conflict);
    assert_eq!(dir_conflict.status.code(), Some(75), "{message}");
    assert!(message.contains(&used_dir), "the directory is not named: {message}");
    Ok(())
}

//! Tests that need no cluster: completion scripts, configuration, invalid arguments and unreachable
//! nodes.

use std::fs::OpenOptions;
use std::io::Write;

use super::{exit_code, jeton, stderr_text};

#[tokio::test]
async fn server_refuses_to_start_and_names_an_unknown_setting_in_its_config_file() {
    let default_config_output = jeton("config default", "").await;
    assert_eq!(exit_code(&default_config_output), 0);

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("jeton.toml");
    let mut file = OpenOptions::new().write(true).create_new(true).open(&path).unwrap();
    file.write_all(&default_config_output.stdout).unwrap();
    file.write_all(b"\nno_such_key = 1\n").unwrap();

    let server_output = jeton(&format!("server --config {}", path.display()), "").await;
    assert_eq!(exit_code(&server_output), 78);
    assert!(stderr_text(&server_output).contains("no_such_key"), "{}", stderr_text(&server_output));
}

#[tokio::test]
async fn completion_scripts_are_generated_for_each_shell() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let completions_output = jeton(&format!("completions {shell}"), "").await;
        assert_eq!(
            exit_code(&completions_output),
            0,
            "{shell}: {}",
            stderr_text(&completions_output)
        );
        let script = String::from_utf8(completions_output.stdout).unwrap();
        for command in ["server", "cluster", "transfer-leader", "tenant", "token", "revoke"] {
            assert!(script.contains(command), "{shell}: {command} is missing");
        }
    }

    // Check the syntax of the bash script only, because the other shells may not be installed.
    let script = jeton("completions bash", "").await.stdout;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("jeton.bash");
    let mut file = OpenOptions::new().write(true).create_new(true).open(&path).unwrap();
    file.write_all(&script).unwrap();
    let syntax_check =
        tokio::process::Command::new("bash").arg("-n").arg(&path).output().await.unwrap();
    assert!(syntax_check.status.success(), "{}", stderr_text(&syntax_check));

    assert_eq!(exit_code(&jeton("completions tcsh", "").await), 2);
}

#[tokio::test]
async fn invalid_arguments_exit_with_usage_code() {
    for args in ["nonsense", "revoke", "token validate jrt_broken", "family get 12"] {
        let output = jeton(args, "").await;
        assert_eq!(exit_code(&output), 2, "{args}: {}", stderr_text(&output));
        assert!(output.stdout.is_empty(), "{args}");
        assert!(!stderr_text(&output).is_empty(), "{args}");
    }
}

#[tokio::test]
async fn unreachable_node_is_reported_as_text_or_json() {
    let unused_address = jeton_nodes::ports::free_address().unwrap().to_string();
    let output = jeton("cluster status --timeout 2s", &unused_address).await;
    assert_eq!(exit_code(&output), 3);
    assert!(stderr_text(&output).contains(&unused_address), "{}", stderr_text(&output));

    let output = jeton("cluster status --timeout 2s -o json", &unused_address).await;
    assert_eq!(exit_code(&output), 3);
    let error: serde_json::Value = serde_json::from_str(&stderr_text(&output)).unwrap();
    assert_eq!(error["error"]["code"], "FAILED");
}

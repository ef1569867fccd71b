//! Tests restoring one tenant's records from a backup into a running cluster.

use serde_json::Value;

use super::user_input::file;
use super::{cluster, exit_code, jeton, jeton_with_stdin, json, parse_json_output, stderr_text};

/// Returns the numbers of restored, replaced, already existing and ended records.
fn counts(report: &Value) -> [u64; 4] {
    ["restored", "replaced", "there_before", "ended_since"]
        .map(|name| report[name].as_u64().unwrap_or_else(|| panic!("no {name}: {report}")))
}

#[tokio::test]
async fn restore_tenant_brings_back_deleted_records_and_skips_revoked_records() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    let run = async |args: &str| {
        let (result, exit) = json(args, &endpoints).await;
        assert_eq!(exit, 0, "{args}: {result}");
        result
    };

    for args in [
        "tenant create acme",
        "tenant create other",
        "record --tenant acme put client web --value first --index alpha",
        "record --tenant acme put client app --value first",
        "record --tenant acme put client late --value first",
        "record --tenant acme put invitation a --value x",
        "record --tenant acme put invitation b --value x",
        "record --tenant acme consume invitation a",
        "record --tenant acme put pass a --value x",
        "record --tenant acme put login cookie --value x --subject alice --lifetime 1d",
        "record --tenant other put client web --value first",
    ] {
        run(args).await;
    }
    let create = "token create --tenant acme --subject alice --client web";
    let token = run(create).await["token"].as_str().unwrap().to_owned();

    let passphrase = file(cluster.dir(), "passphrase", b"correct horse");
    let backup = cluster.dir().join("backup").display().to_string();
    let passphrase_flag = format!("--passphrase-file {passphrase}");
    let created =
        jeton(&format!("backup create --to {backup} {passphrase_flag}"), &endpoints).await;
    // Standard error must be empty. Otherwise cron would send mail for each successful backup, even
    // if standard output is discarded.
    assert_eq!((exit_code(&created), stderr_text(&created)), (0, String::new()));

    // After the backup, delete, change, consume and revoke some of the data.
    for args in [
        "revoke --tenant acme --subject alice",
        "record --tenant acme delete client web",
        "record --tenant acme delete client late",
        "record --tenant acme put client app --value second",
        "record --tenant acme consume pass a",
        "record --tenant acme delete invitation b",
        "record --tenant acme delete login cookie",
        "record --tenant other delete client web",
    ] {
        run(args).await;
    }

    let restore = format!("backup restore-tenant {backup} acme");
    assert_eq!(exit_code(&jeton(&restore, &endpoints).await), 2, "the passphrase is required");
    let restore = format!("{restore} {passphrase_flag}");

    // Simulate an earlier restore that was interrupted after one record.
    run("record --tenant acme put client late --value first").await;
    let dry_run = run(&format!("{restore} --dry-run --kind client")).await;
    assert_eq!(counts(&dry_run), [1, 0, 2, 0], "{dry_run}");
    assert_eq!(dry_run["lasting_records"][0]["kind"], "client", "{dry_run}");
    let misspelt_kind_output = jeton(&format!("{restore} --kind clients"), &endpoints).await;
    assert_eq!(exit_code(&misspelt_kind_output), 2, "{}", stderr_text(&misspelt_kind_output));

    assert_eq!(counts(&run(&restore).await), [1, 0, 2, 1]);
    assert_eq!(counts(&run(&restore).await), [0, 0, 3, 1], "a second run restores nothing");

    let read_value = async |tenant: &str, record: &str| {
        let found =
            jeton(&format!("record --tenant {tenant} get {record} -o json"), &endpoints).await;
        if exit_code(&found) == 1 {
            assert!(
                stderr_text(&found).contains("there is no such record"),
                "{}",
                stderr_text(&found)
            );
            return None;
        }
        parse_json_output(&found)["value"].as_str().map(str::to_owned)
    };
    assert_eq!(read_value("acme", "client web").await.as_deref(), Some("first"));
    assert_eq!(read_value("acme", "client app").await.as_deref(), Some("second"));
    let found_records = run("record --tenant acme find client alpha").await;
    assert_eq!(found_records["records"].as_array().map(Vec::len), Some(1), "{found_records}");

    // The restore must not bring back the deleted invitation, the record that is a login, or the
    // other tenant's record.
    for (tenant, record) in
        [("acme", "invitation b"), ("acme", "login cookie"), ("other", "client web")]
    {
        assert_eq!(read_value(tenant, record).await, None, "{tenant}: {record}");
    }

    // The consumed record stays consumed, and the revoked token stays revoked.
    let consume_result = json("record --tenant acme consume pass a", &endpoints).await.0;
    assert_ne!(consume_result["result"], "FIRST", "{consume_result}");
    let rotate = "token rotate --tenant acme --client web - -o json";
    let refusal = parse_json_output(&jeton_with_stdin(rotate, &endpoints, &token).await);
    assert_eq!(refusal["reason"], "REVOKED", "{refusal}");

    // Give the record a new value and a subject. `--replace` restores the value from the backup,
    // but the record keeps that subject.
    run("record --tenant acme put client app --value third --subject carol --lifetime 1d").await;
    assert_eq!(counts(&run(&format!("{restore} --replace")).await), [0, 3, 0, 1]);
    assert_eq!(read_value("acme", "client app").await.as_deref(), Some("first"));
    run("revoke --tenant acme --subject carol").await;
    assert_eq!(
        read_value("acme", "client app").await,
        None,
        "the record is revoked with its subject"
    );

    // After a tenant-wide revocation, no record from the backup is restored.
    run("revoke --tenant acme --tenant-wide").await;
    assert_eq!(counts(&run(&restore).await), [0, 0, 0, 4]);
    assert_eq!(read_value("acme", "client web").await, None);

    let unknown =
        jeton(&format!("backup restore-tenant {backup} nobody {passphrase_flag}"), &endpoints)
            .await;
    assert_eq!(exit_code(&unknown), 1, "{}", stderr_text(&unknown));
    assert!(stderr_text(&unknown).contains("no tenant nobody"), "{}", stderr_text(&unknown));
}

#[tokio::test]
async fn restore_tenant_rejects_backup_of_another_cluster() {
    let old_cluster = cluster(1).await;
    let new = cluster(1).await;
    let endpoints = old_cluster.endpoints().join(",");
    for args in ["tenant create acme", "record --tenant acme put client web --value x"] {
        assert_eq!(json(args, &endpoints).await.1, 0, "{args}");
    }

    // Make enough writes that the old cluster's position is far ahead of the new cluster's
    // position.
    for _ in 0..20 {
        json("record --tenant acme put client web --value x", &endpoints).await;
    }
    json("record --tenant acme put client app --value x", &endpoints).await;
    let backup = old_cluster.dir().join("backup").display().to_string();
    json(&format!("backup create --to {backup}"), &endpoints).await;

    let endpoints = new.endpoints().join(",");
    json("tenant create acme", &endpoints).await;
    let restore_output = jeton(&format!("backup restore-tenant {backup} acme"), &endpoints).await;
    assert_eq!(exit_code(&restore_output), 2, "{}", stderr_text(&restore_output));
    assert!(
        stderr_text(&restore_output).contains("a backup of this cluster"),
        "{}",
        stderr_text(&restore_output)
    );
}

//! What is kept of a person, shown and erased from the shell; and a backup behind that.

use super::{cluster, code, errors, jeton, json};

/// Whether rows of this kind in a data directory hold a name.
async fn has(kind: &str, name: &str, dir: &str) -> bool {
    let rows = jeton(&format!("inspect {dir} --rows {kind}"), "").await;
    assert_eq!(code(&rows), 0, "{}", errors(&rows));
    String::from_utf8_lossy(&rows.stdout).contains(name)
}

#[tokio::test]
async fn of_an_erased_subject_new_backups_know_only_that_it_was_revoked() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create acme", &at).await;
    for (sid, name) in [("s1", "alice"), ("s2", "bob")] {
        let words = format!("token create --tenant acme --subject {name} --client web");
        assert_eq!(json(&words, &at).await.1, 0);
        let words = format!("session create {sid} --tenant acme --subject {name}");
        assert_eq!(json(&words, &at).await.1, 0, "{words}");
    }
    let shown = jeton("subject export alice --tenant acme", &at).await;
    let text = String::from_utf8(shown.stdout.clone()).expect("text");
    assert!(text.lines().count() >= 2 && text.contains("\"kind\":\"session\""), "{text}");
    assert!(text.contains("\"kind\":\"login_event\""), "{text}");
    assert!(!text.contains("bob") && errors(&shown).contains("are about alice"), "{text}");

    let (erased, exit) = json("subject erase alice --tenant acme", &at).await;
    assert_eq!((erased["result"].as_str(), exit), (Some("ERASED"), 0), "{erased}");
    let why = json("why --tenant acme --subject alice", &at).await.0;
    assert_eq!(why["logins"].as_array().map(Vec::len), Some(0), "{why}");
    let backup = cluster.dir().join("behind.backup").display().to_string();
    let taken = jeton(&format!("backup create --to {backup}"), &at).await;
    assert_eq!(code(&taken), 0, "{}", errors(&taken));
    let dir = cluster.dir().join("restored").display().to_string();
    let restored = jeton(&format!("backup restore {backup} --data-dir {dir}"), "").await;
    assert_eq!(code(&restored), 0, "{}", errors(&restored));
    for kind in jeton_core::inspect::kinds() {
        let may_name = ["cutoff", "erased", "expiry", "feed", "reply"].contains(&kind);
        assert!(may_name || !has(kind, "alice", &dir).await, "{kind}");
    }
    assert!(has("family", "bob", &dir).await);
    let nobody = jeton("subject erase alice --tenant nobody", &at).await;
    assert_ne!(code(&nobody), 0);
}

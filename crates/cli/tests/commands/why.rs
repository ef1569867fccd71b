//! Tests `jeton why` with each way in which a login can end.

use jeton_harness::cluster::{Cluster, ClusterSpec};
use serde_json::Value;
use tokio::time::Instant;

use super::{PATIENCE, cluster, code, errors, jeton, jeton_with, json, parsed};

/// Each case has the flags that create a login, the command that ends it, and the expected output
/// of `jeton why`. `SUBJECT` is replaced by the user, and `PARENT` by an earlier login.
const ENDS: [(&str, &str, &str); 12] = [
    ("", "revoke --tenant acme --subject SUBJECT --reason stolen", "everywhere. Reason: stolen."),
    ("", "revoke --tenant acme --region SUBJECT", "matched a search"),
    ("--grant SUBJECT", "revoke --tenant acme --grant SUBJECT", "together with other logins"),
    ("", "revoke --tenant acme --family FAMILY", "the login was revoked"),
    ("--parent PARENT", "revoke --tenant acme --family PARENT", "was exchanged from, was revoked"),
    ("", "reauthenticate --tenant acme SUBJECT", "log in again"),
    ("", "suspend --tenant acme --subject SUBJECT", "jeton resume"),
    ("", "session end --tenant acme SUBJECT", "the session ended"),
    (
        "",
        "token create --tenant acme --subject SUBJECT --client other --cap 1",
        "a newer login took its place",
    ),
    (
        "--code-kind code --code SUBJECT --revoke-on-replay",
        "token create --tenant acme --subject SUBJECT --client web --code-kind code \
         --code SUBJECT --revoke-on-replay",
        "its authorization code was presented again",
    ),
    (
        "",
        "token rotate --tenant acme --client web TOKEN",
        "a spent refresh token was presented again",
    ),
    ("", "token revoke --tenant acme --client web TOKEN", "when their user logs out"),
];

#[tokio::test]
async fn each_end_of_a_login_has_its_reason() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create acme --rotations-per-s 0", &at).await;
    let (parent, _) = json("token create --tenant acme --subject eve --client api", &at).await;
    let parent = family(&at, parent["token"].as_str().unwrap()).await;
    for (nth, (begin, end, why)) in ENDS.into_iter().enumerate() {
        let subject = format!("user-{nth}");
        json(&format!("session create --tenant acme --subject {subject} {subject}"), &at).await;
        json(&format!("record put --tenant acme code {subject} --lifetime 1h"), &at).await;
        let create = format!(
            "token create --tenant acme --subject {subject} --client web --device phone \
             --session {subject} --region {subject} --grace 0s --ip 203.0.113.7 {begin}"
        );
        let create = create.replace("SUBJECT", &subject).replace("PARENT", &parent);
        let (login, exit) = json(&create, &at).await;
        assert_eq!(exit, 0, "{login}");
        let token = login["token"].as_str().unwrap();
        let before = parsed(&jeton_with("why --tenant acme -o json -", &at, token).await);
        assert!(before["logins"][0]["why"].as_str().unwrap().contains("is active"), "{before}");
        // Presenting the token from now on is reuse.
        json(&format!("token rotate --tenant acme --client web {token}"), &at).await;
        let end = end.replace("rotate", "rotate --ip 198.51.100.9").replace("SUBJECT", &subject);
        let end = end.replace("PARENT", &parent).replace("TOKEN", token);
        jeton(&end.replace("FAMILY", &family(&at, token).await), &at).await;
        let told = jeton_with("why --tenant acme -", &at, token).await;
        let text = String::from_utf8(told.stdout.clone()).unwrap();
        assert!(code(&told) == 0 && text.contains(why), "{end}: {text}");
        let state =
            if end.starts_with("suspend") { "has been suspended since" } else { "ended at" };
        assert!(text.contains(&format!("The login of {subject} at web on phone {state} 20")));
        assert!(text.contains("Z  signed in from 203.0.113.7 on phone"), "{text}");
        let from = "presented again from 198.51.100.9 (client web, ";
        assert_eq!(text.contains(from), end.contains("rotate"), "{text}");
    }
    let (nobody, exit) = json("why --tenant acme --subject nobody", &at).await;
    assert_eq!((nobody["logins"].as_array().map(Vec::len), exit), (Some(0), 0));
    assert_eq!(code(&jeton("why --tenant acme", &at).await), 2, "whose login?");
}

/// Returns the id of the token's family.
async fn family(at: &str, token: &str) -> String {
    let known = parsed(&jeton_with("why --tenant acme -o json -", at, token).await);
    known["logins"][0]["family"].as_str().expect("a family").to_owned()
}

/// Each case has session flags, login flags, and the expected output of `jeton why` after expiry.
const EXPIRIES: [(&str, &str, &str); 3] = [
    ("", "--idle 1s", "nothing refreshed it in time"),
    ("", "--lifetime 1s", "its lifetime was over"),
    ("--lifetime 2s", "--session SUBJECT", "what it belongs to has expired"),
];

#[tokio::test]
async fn each_expiry_of_a_login_has_its_reason() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    for (nth, (of_session, of_login, why)) in EXPIRIES.into_iter().enumerate() {
        let subject = format!("user-{nth}");
        json(&format!("session create --subject {subject} {subject} {of_session}"), &at).await;
        let create = format!("token create --subject {subject} --client web {of_login}");
        let (login, exit) = json(&create.replace("SUBJECT", &subject), &at).await;
        assert_eq!(exit, 0, "{login}");
        let until = Instant::now() + PATIENCE;
        loop {
            let (told, _) = json(&format!("why --subject {subject}"), &at).await;
            let text = told["logins"][0]["why"].as_str().expect("a reason").to_owned();
            if text.contains(why) {
                break;
            }
            assert!(text.contains("is active") && Instant::now() < until, "{text}");
        }
    }
}

/// Returns the number of events in alice's login history, and of nodes that have all of them.
async fn history(at: &str) -> (usize, usize) {
    let (answer, exit) = json("why --subject alice", at).await;
    assert_eq!((exit, answer["logins"].as_array().map(Vec::len)), (0, Some(1)), "{answer}");
    assert!(
        answer["logins"][0]["why"].as_str().expect("a reason").contains("when their user logs out")
    );
    let events = answer["logins"][0]["history"].as_array().expect("a list");
    let from_begin =
        |member: &&Value| member["since_unix_ms"].as_u64() <= events[0]["at_unix_ms"].as_u64();
    let members = answer["members"].as_array().expect("a list").iter();
    let members = members.filter(|member| member["since_unix_ms"].is_u64());
    let complete = if events.is_empty() { 0 } else { members.filter(from_begin).count() };
    (events.len(), complete)
}

#[tokio::test]
async fn the_history_of_a_login_is_known_while_one_node_has_it() {
    let mut cluster = cluster(3).await;
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    let (login, _) = json("token create --subject alice --client web --ip 203.0.113.7", &at).await;
    let token = login["token"].as_str().unwrap();
    json(&format!("token revoke --client web {token}"), &at).await;
    // Expect two events: the login and the revocation. A busy node may not respond at once.
    let until = Instant::now() + PATIENCE;
    while history(&at).await != (2, 3) {
        assert!(Instant::now() < until, "not every node has the history");
    }
    for (nodes, left) in [(0..1, (2, 2)), (1..3, (0, 0))] {
        for node in nodes {
            cluster.stop(node, PATIENCE).await.unwrap();
            std::fs::remove_dir_all(cluster.data_dir(node).join("logins")).unwrap();
            cluster.restart(node).unwrap();
            cluster.wait_ready(PATIENCE).await.unwrap();
        }
        while history(&at).await != left {
            assert!(Instant::now() < until, "the history is not {left:?}");
        }
    }
    let text = jeton("why --subject alice", &at).await.stdout;
    let text = String::from_utf8(text).unwrap();
    assert!(text.contains("No node has the whole history"), "{text}");
}

#[tokio::test]
async fn a_suspension_is_named_with_the_command_that_lifts_it() {
    let cluster = cluster(1).await;
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    json("token create --subject bob --client web", &at).await;
    json("suspend --subject o'hara;", &at).await;
    json("suspend --client web", &at).await;
    for (user, flag) in [("o'hara;", r"--subject='o'\''hara;'"), ("bob", "--client web")] {
        let text = String::from_utf8(jeton(&format!("why {user}"), &at).await.stdout).unwrap();
        assert!(text.contains(flag) && text.matches("jeton resume").count() == 1, "{text}");
    }
}

/// These roles may list logins and read their history, but not read a single family.
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test writes a configuration file")]
async fn support_and_auditors_find_a_login_by_a_long_name_a_token_or_its_id() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(file("jeton.toml"), "access_control = false").unwrap();
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 1);
    spec.flags = vec!["--config".into(), file("jeton.toml").into()];
    let mut cluster = Cluster::start(spec).unwrap();
    cluster.wait_ready(PATIENCE).await.unwrap();
    let at = cluster.endpoints().join(",");
    json("tenant create default", &at).await;
    for role in ["support", "auditor", "auth-server", "operator"] {
        json(&format!("access grant {role} {role}"), &at).await;
        json(&format!("access key add {role} --to {}", file(role)), &at).await;
    }
    cluster.stop(0, PATIENCE).await.unwrap();
    std::fs::write(file("jeton.toml"), "access_control = true").unwrap();
    cluster.restart(0).unwrap();
    let run = async |role, words: &str| {
        jeton(&format!("{words} -o json --api-key-file {}", file(role)), &at).await
    };
    // The node starts, and writes its history, in the background.
    let soon = async |role, words: &str| {
        let until = Instant::now() + PATIENCE;
        loop {
            let output = run(role, words).await;
            if code(&output) == 0 {
                break parsed(&output);
            }
            assert!(Instant::now() < until, "{role}: {}", errors(&output));
        }
    };
    for user in ["someone.with.a.long.name@example.com", "0b9f6c1e-52d7-4a38-9c41-7e2d5a8f3b60"] {
        let login =
            soon("auth-server", &format!("token create --subject {user} --client web")).await;
        let family = format!("--family {}", login["family"].as_str().unwrap());
        for whose in [user, &family, login["token"].as_str().unwrap()] {
            let why = format!("why {whose}");
            for role in ["support", "auditor"] {
                let told = &soon(role, &why).await["logins"][0];
                assert_eq!((&told["family"], &told["active"]), (&login["family"], &true.into()));
            }
            assert!(errors(&run("operator", &why).await).contains("DENIED"));
        }
    }
}
